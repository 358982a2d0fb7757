package compat

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A site is where programs store data: a virtual host, a schema and a working directory.
type site struct {
	url, managementURL string
	database, schema   string
	dir                string
	secondUserURL      string // can be empty
}

// newSite returns an empty site, which is deleted after the test.
func newSite(t *testing.T) site {
	t.Helper()
	s := site{
		url: brokertest.VHost(t), managementURL: brokertest.For(t).Broker.ManagementURL(),
		database: postgrestest.URL(t), schema: "compat_" + strings.ToLower(rand.Text()), dir: t.TempDir(),
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
		defer cancel()
		conn, err := pgx.Connect(ctx, s.database)
		require.NoError(t, err)
		defer func() { require.NoError(t, conn.Close(ctx)) }()
		_, err = conn.Exec(ctx, "DROP SCHEMA IF EXISTS "+s.schema+" CASCADE")
		require.NoError(t, err)
	})
	return s
}

// run is like execute. The program finds the site in the variables that the ladder command reads.
func (s site) run(t *testing.T, program string, args ...string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*testwait.Limit) // a program waits several times
	defer cancel()
	return execute(ctx, s.dir, s.environment(), program, args...)
}

// succeed runs a program that must not fail, and returns its output.
func (s site) succeed(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := s.run(t, program, args...)
	require.NoError(t, err, out)
	return out
}

func (s site) environment() []string {
	return []string{
		"LADDER_AMQP_URL=" + s.url, "LADDER_MANAGEMENT_URL=" + s.managementURL,
		"LADDER_DATABASE=" + s.database, "LADDER_SCHEMA=" + s.schema, "SECOND_USER_URL=" + s.secondUserURL,
	}
}

// configure writes the site's ladder.json.
func (s site) configure(t *testing.T, values map[string]any) {
	t.Helper()
	text, err := json.Marshal(values)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "ladder.json"), text, 0o600))
}

// withoutHolding returns the site with a user who may not use holding queues. Its messages wait in
// the levels, where a program can read them.
func (s site) withoutHolding(t *testing.T) site {
	t.Helper()
	broker := brokertest.For(t).Broker
	uri, err := amqp.ParseURI(s.url)
	require.NoError(t, err)
	const allowed = `^(?!.*\.(hold-|echo))`
	require.NoError(t, broker.AddUser(testwait.Context(t), s.schema, "secret", uri.Vhost, allowed, allowed, allowed))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), s.schema)) })
	s.url = broker.UserURL(s.schema, "secret", uri.Vhost)
	return s
}
