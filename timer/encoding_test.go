package timer_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

func TestEncodings(t *testing.T) {
	t.Parallel()
	broker := brokertest.VHost(t)
	inbox := newMailbox(t, broker)
	publisher := newPublisher(t, broker)
	for i, encoding := range []string{"SQL_ASCII", "LATIN1", "EUC_JP"} {
		s := newSiteAt(t, newDatabase(t, encoding))
		highest := []string{"\U0010FFFF", "ÿ", "熙"}[i]
		for _, key := range []string{"a", "b", "b1", "b" + highest, "b" + highest + highest, "c"} {
			s.schedule(timer.Timer{Destination: "later", Key: key, Delay: time.Hour})
		}
		var listed []string
		for after := ""; ; after = listed[len(listed)-1] {
			page := s.list("later", timer.ListOptions{Prefix: "b", After: after, Limit: 3})
			if len(page) == 0 {
				break
			}
			for _, entry := range page {
				listed = append(listed, entry.Key)
			}
		}
		require.Equal(t, []string{"b", "b1", "b" + highest, "b" + highest + highest}, listed, encoding)
		require.Equal(t, timer.Cancelled, s.cancel("later", "b"+highest))
		last := "b" + highest + highest
		s.change(last, "@yearly")
		require.Equal(t, "[] [{mail "+last+"}]", s.sync(s.pool, "b"+highest, nil), encoding)

		s.relay(publisher, timer.RelayConfig{})
		s.schedule(timer.Timer{Destination: "mail", Headers: map[string]string{"highest": highest}})
		require.Equal(t, highest, inbox.wait(t, i+1)[i].Headers["highest"], encoding)
	}
}

// newDatabase creates a database with an encoding, and returns its URL.
func newDatabase(tb testing.TB, encoding string) string {
	tb.Helper()
	server := postgrestest.URL(tb)
	conn, err := pgx.Connect(tb.Context(), server)
	require.NoError(tb, err)
	name := "test_" + strings.ToLower(rand.Text()[:10])
	_, err = conn.Exec(tb.Context(), fmt.Sprintf(`CREATE DATABASE %s TEMPLATE template0 ENCODING '%s' LC_COLLATE 'C' LC_CTYPE 'C'`, name, encoding))
	require.NoError(tb, err)
	tb.Cleanup(func() {
		_, err := conn.Exec(context.Background(), `DROP DATABASE `+name)
		require.NoError(tb, errors.Join(err, conn.Close(context.Background())))
	})
	u, err := url.Parse(server)
	require.NoError(tb, err)
	u.Path = name
	query := u.Query()
	query.Set("client_encoding", "UTF8") // Go's; pgx leaves the database's
	u.RawQuery = query.Encode()
	return u.String()
}
