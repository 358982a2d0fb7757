package publishing_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// limitConnections limits the number of connections to a virtual host until the end of the test.
// Its deletion needs one.
func limitConnections(t *testing.T, url string, most int) {
	t.Helper()
	broker, vhost := brokertest.For(t).Broker, fixture.VHostOf(t, url)
	t.Cleanup(func() { assert.NoError(t, broker.LimitConnections(context.Background(), vhost, -1)) })
	require.NoError(t, broker.LimitConnections(testwait.Context(t), vhost, most))
}

// suspendQueue keeps a queue from answering until the returned function is called.
func suspendQueue(t *testing.T, broker *brokertest.Broker, url, queue string) (resume func()) {
	t.Helper()
	vhost := fixture.VHostOf(t, url)
	resume = sync.OnceFunc(func() { assert.NoError(t, broker.ResumeQueue(context.Background(), vhost, queue)) })
	t.Cleanup(resume)
	require.NoError(t, broker.SuspendQueue(testwait.Context(t), vhost, queue))
	return resume
}
