package main

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"
)

// A claimer stores only completed keys, which is enough for one handler at a time.
type claimer struct {
	pool  *pgxpool.Pool
	table string
}

func newClaimer(ctx context.Context, pool *pgxpool.Pool, schema string) claimer {
	table := schema + ".completed"
	must(pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS "+table+" (key text PRIMARY KEY)"))
	return claimer{pool: pool, table: table}
}

func (c claimer) Claim(ctx context.Context, key, _ string) (first bool, err error) {
	err = c.pool.QueryRow(ctx, "SELECT NOT EXISTS (SELECT FROM "+c.table+" WHERE key = $1)", key).Scan(&first)
	return first, err
}

func (c claimer) Complete(ctx context.Context, key, _ string) error {
	_, err := c.pool.Exec(ctx, "INSERT INTO "+c.table+" VALUES ($1)", key)
	return err
}

func (claimer) Release(context.Context, string, string) error { return nil }
