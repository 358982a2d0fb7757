package timer

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

func TestTheReservePausesAfterARefusal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		refusal := errors.New("too many connections")
		config, err := pgxpool.ParseConfig("postgres://127.0.0.1:1/shop")
		require.NoError(t, err)
		config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error { return refusal }
		shared, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		defer shared.Close()
		r, err := reserves.join(t.Context(), shared)
		require.NoError(t, err)
		defer reserves.leave(r)

		for _, wait := range []time.Duration{0, time.Second, time.Second} {
			began := time.Now()
			_, err := r.acquire(t.Context())
			require.ErrorIs(t, err, refusal)
			require.Equal(t, wait, time.Since(began))
		}
	})
}
