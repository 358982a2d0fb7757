package ops_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestABrokerThatIsNotThere(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://guest:secret@127.0.0.1:1/"}}, ManagementURL: "http://guest:secret@127.0.0.1:1"})
	require.NoError(t, err)
	_, err = o.Inspect(testwait.Context(t))
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	assert.NotContains(t, err.Error(), "secret")
}
