package integration_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// change runs a rabbitmqctl command on a broker that other tests use too. It returns a function
// that undoes it with another command, and which also runs at the end of the test.
func change(t *testing.T, broker *brokertest.Broker, do, undo []string) (restore func()) {
	t.Helper()
	run := func(command []string) {
		ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
		defer cancel()
		_, err := broker.Ctl(ctx, command...)
		require.NoError(t, err)
	}
	restore = sync.OnceFunc(func() { run(undo) })
	t.Cleanup(restore)
	run(do)
	return restore
}

// memoryAlarm keeps a broker from accepting messages until the returned function is called.
func memoryAlarm(t *testing.T, broker *brokertest.Broker) (end func()) {
	t.Helper()
	return change(t, broker, []string{"set_vm_memory_high_watermark", "0"}, []string{"set_vm_memory_high_watermark", "0.8"})
}

// suspendQueue keeps a queue from answering until the returned function is called.
func suspendQueue(t *testing.T, broker *brokertest.Broker, url, queue string) (resume func()) {
	t.Helper()
	vhost := vhostOf(t, url)
	resume = sync.OnceFunc(func() { require.NoError(t, broker.ResumeQueue(context.Background(), vhost, queue)) })
	t.Cleanup(resume)
	require.NoError(t, broker.SuspendQueue(patience.Context(t), vhost, queue))
	return resume
}

// release makes dead-letter workers forward the messages that they hold, and reports whether it did
// anything. RabbitMQ 3.10.8 has a bug that was fixed in March 2023 (rabbitmq-server#7677). After a
// node failure or a partition, a worker can hold messages until its queue gets another leader. They
// are not lost.
func release(t *testing.T, nodes ...*brokertest.Broker) bool {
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

// logQueuesOnFailure shows where messages are when a test has failed.
func logQueuesOnFailure(t *testing.T, broker *brokertest.Broker) {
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

// A rewrite changes the management API's answer for a path, or refuses the request if the answer
// becomes nil. It simulates brokers that the tests do not have.
type rewrite struct {
	path   string
	change func(answer any) any
}

// doctored returns the URL of a proxy for the broker's management API that applies the rewrite
// while it is on.
func doctored(t *testing.T, broker *brokertest.Broker, r rewrite) (address string, on *atomic.Bool) {
	t.Helper()
	target, err := url.Parse(broker.ManagementURL())
	require.NoError(t, err)
	on = new(atomic.Bool)
	proxy := &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(&url.URL{Scheme: target.Scheme, Host: target.Host})
			p.Out.Header.Set("Accept-Encoding", "identity")
		},
		Transport: &http.Transport{DisableKeepAlives: true},
		ModifyResponse: func(response *http.Response) error {
			if !on.Load() || !strings.HasPrefix(response.Request.URL.Path, r.path) {
				return nil
			}
			text, err := io.ReadAll(response.Body)
			if err != nil {
				return err
			}
			var answer any
			if err := json.Unmarshal(text, &answer); err != nil {
				return err
			}
			answer = r.change(answer)
			if answer == nil {
				response.StatusCode = http.StatusUnauthorized
			}
			text, err = json.Marshal(answer)
			response.Body = io.NopCloser(bytes.NewReader(text))
			response.ContentLength = int64(len(text))
			response.Header.Del("Content-Length")
			return err
		},
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	through, err := url.Parse(server.URL)
	require.NoError(t, err)
	through.User = target.User
	return through.String(), on
}
