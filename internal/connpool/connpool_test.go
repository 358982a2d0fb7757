package connpool_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/connpool"
)

type connection struct{ closes int }

func (c *connection) Close(context.Context) error {
	c.closes++
	return nil
}

func TestSharedLivesFromItsFirstUserToItsLast(t *testing.T) {
	t.Parallel()
	var shared connpool.Shared[*connection]
	open := func() *connection { return &connection{} }
	first := shared.Join(open)
	require.Same(t, first, shared.Join(open))
	require.NoError(t, shared.Leave(t.Context()))
	assert.Zero(t, first.closes)
	require.NoError(t, shared.Leave(t.Context()))
	assert.Equal(t, 1, first.closes)
	assert.NotSame(t, first, shared.Join(open))
}
