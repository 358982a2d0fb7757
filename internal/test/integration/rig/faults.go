package rig

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// Change runs a rabbitmqctl command on a broker that other tests use too. It returns a function
// that undoes it with another command, and which also runs at the end of the test.
func Change(t *testing.T, broker *brokertest.Broker, do, undo []string) (restore func()) {
	t.Helper()
	run := func(command []string) error {
		ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
		defer cancel()
		if command[0] == "eval" {
			return broker.Eval(ctx, command[1])
		}
		_, err := broker.Ctl(ctx, command...)
		return err
	}
	restore = sync.OnceFunc(func() { assert.NoError(t, run(undo)) })
	t.Cleanup(restore)
	require.NoError(t, run(do))
	return restore
}

// MemoryAlarm keeps a broker from accepting messages until the returned function is called.
func MemoryAlarm(t *testing.T, broker *brokertest.Broker) (end func()) {
	t.Helper()
	return Change(t, broker, []string{"set_vm_memory_high_watermark", "0"}, []string{"set_vm_memory_high_watermark", "0.8"})
}

// Release makes dead-letter workers forward the messages that they hold, and reports whether it did
// anything. RabbitMQ 3.10.8 has a bug that was fixed in March 2023 (rabbitmq-server#7677). After a
// node failure or a partition, a worker can hold messages until its queue gets another leader. They
// are not lost.
func Release(t *testing.T, nodes ...*brokertest.Broker) bool {
	t.Helper()
	if !strings.HasPrefix(nodes[0].Version(), "3.10.") {
		return false
	}
	t.Log("messages are held by dead-letter workers; all nodes are restarted, one after another")
	for _, node := range nodes {
		require.NoError(t, node.Stop(patience.Context(t)))
		require.NoError(t, node.Start(t.Context()))
	}
	return true
}

// LogQueuesOnFailure shows where messages are when a test has failed.
func LogQueuesOnFailure(t *testing.T, broker *brokertest.Broker) {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
			defer cancel()
			vhosts, err := broker.Ctl(ctx, "list_vhosts", "--silent")
			require.NoError(t, err)
			for vhost := range strings.FieldsSeq(vhosts) {
				t.Log(broker.Ctl(ctx, "list_queues", "-p", vhost, "name", "messages", "messages_ready", "messages_unacknowledged", "leader", "online"))
			}
		}
	})
}
