package ladder

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

func TestOnlyAPasswordProvesAUser(t *testing.T) {
	t.Parallel()
	d, origin := &amqp.Delivery{Body: []byte("10 euros")}, &wire.Origin{User: "alice"}
	signer := func(url string) wire.Signer { return (&Connection{URLs: []string{url}}).signer() }
	origin.Proof = signer("amqp://billing:secret@one").Proof(origin, d)
	assert.True(t, signer("amqp://billing:secret@two").Verify(origin, d))
	assert.False(t, signer("amqp://billing:other@one").Verify(origin, d))
	assert.Empty(t, signer("amqps://one?auth_mechanism=external").Proof(origin, d), "the default password is no secret")
}

// The broker proposes no heartbeat, so the client's choice is the result.
func TestHeartbeatOfZeroInAURLIsIgnored(t *testing.T) {
	t.Parallel()
	for query, want := range map[string]uint16{
		"":                              7,
		"?heartbeat=30":                 30,
		"?heartbeat=0":                  7,
		"?heartbeat=00&heartbeat=0":     7,
		"?a=1&heartbeat=0&b=2":          7,
		"?heartbeat=0&heartbeat=30":     30,
		"?my_heartbeat=0&%68eartbeat=0": 7,
	} {
		synctest.Test(t, func(t *testing.T) {
			chosen := make(chan uint16, 1)
			c := &Connection{URLs: []string{"amqp://rabbit/" + query}, Heartbeat: 7 * time.Second}
			c.dial = func(context.Context, string, string) (net.Conn, error) {
				client, server := net.Pipe()
				go func() { chosen <- negotiateHeartbeat(server) }()
				return client, nil
			}
			config, err := c.sessionConfig("publish")
			require.NoError(t, err, query)
			_, err = session.Open(t.Context(), config, slog.New(slog.DiscardHandler))
			require.ErrorIs(t, err, ErrNotConnected)
			assert.Equal(t, want, <-chosen, query)
		})
	}
}

// negotiateHeartbeat plays a broker up to connection.tune-ok, and returns that frame's heartbeat.
func negotiateHeartbeat(conn net.Conn) (seconds uint16) {
	defer func() { _ = conn.Close() }()
	const start = "\x00\x0a\x00\x0a\x00\x09\x00\x00\x00\x00\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US"
	const tune = "\x00\x0a\x00\x1e\x01\x00\x00\x02\x00\x00\x00\x00"
	_, _ = io.CopyN(io.Discard, conn, int64(len("AMQP0091")))
	var answer []byte
	for _, method := range []string{start, tune} {
		header := binary.BigEndian.AppendUint32([]byte{1, 0, 0}, uint32(len(method)))
		_, _ = io.WriteString(conn, string(header)+method+"\xce")
		_, _ = io.ReadFull(conn, header)
		answer = make([]byte, binary.BigEndian.Uint32(header[3:])+1)
		_, _ = io.ReadFull(conn, answer)
	}
	return binary.BigEndian.Uint16(answer[len(tune)-2:])
}
