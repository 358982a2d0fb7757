package ops_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestConfigurationsThatCannotBe(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	connection := &ladder.Connection{URLs: []string{"amqp://localhost/"}}
	for says, config := range map[string]ops.Config{
		"Ladder is nil":          {Connection: connection},
		"Connection nil":         {Ladder: l},
		"URLs[0]":                {Ladder: l, Connection: &ladder.Connection{URLs: []string{"http://localhost"}}},
		`URLs[1] has virtual`:    {Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://a/x", "amqp://b/y"}}},
		"ManagementURL":          {Ladder: l, Connection: connection, ManagementURL: "localhost:15672"},
		"Destinations":           {Ladder: l, Connection: connection, Destinations: []string{"a.*"}},
		"Allowance -1s":          {Ladder: l, Connection: connection, Allowance: -time.Second},
		"Allowance 60ns":         {Ladder: l, Connection: connection, Allowance: 60},
		"Connection.DialTimeout": {Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://localhost/"}, DialTimeout: -1}},
	} {
		_, err := ops.New(config)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, says)
		require.ErrorContains(t, err, says)
	}
}
