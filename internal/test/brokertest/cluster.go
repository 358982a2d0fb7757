package brokertest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

var durable atomic.Bool

// UseDurable is for benchmarks. All brokers that this process starts from now on keep their data on
// disk, sync it as RabbitMQ does by default, and have none of the settings that only tests need.
func UseDurable() { durable.Store(true) }

var commonPreload testserver.Preload

// UsePreload is for benchmarks. It makes the brokers that this process starts load a library. Call
// it before the first one starts.
func UsePreload(preload testserver.Preload) { commonPreload = preload }

// startNodes starts n nodes and returns when all are ready and know each other. The first node
// starts alone, because the others can only join it when it is ready. The others start in parallel.
func startNodes(ctx context.Context, n int, preload testserver.Preload) ([]*Broker, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(n)*startTimeout)
	defer cancel()
	servers, err := testserver.Create(ctx, testserver.Order{Product: testserver.RabbitMQ, Nodes: n, Durable: durable.Load(), Preload: preload}, ErrNoBroker)
	if err != nil {
		return nil, err
	}
	brokers := make([]*Broker, n)
	for i, server := range servers {
		brokers[i] = started(server)
		brokers[i].cluster = brokers
	}
	errs := make([]error, n)
	errs[0] = brokers[0].Start(ctx)
	if errs[0] == nil {
		var wg sync.WaitGroup
		for i := 1; i < n; i++ {
			wg.Go(func() { errs[i] = brokers[i].Start(ctx) })
		}
		wg.Wait()
	}
	if err = errors.Join(errs...); err == nil {
		err = brokers[0].WaitForNodes(ctx, n)
	}
	if err != nil {
		for _, b := range brokers {
			err = errors.Join(err, b.Close()) //nolint:contextcheck // closing has its own time limit, and ctx may have ended
		}
		return nil, err
	}
	return brokers, nil
}

// started returns the broker of a server.
func started(server *testserver.Server) *Broker {
	guest := url.UserPassword("guest", "guest")
	return &Broker{
		amqp:       &url.URL{Scheme: "amqp", User: guest, Host: server.Addresses[0], Path: "/"},
		management: &url.URL{Scheme: "http", User: guest, Host: server.Addresses[1]},
		prometheus: &url.URL{Scheme: "http", Host: server.Addresses[2]},
		source:     server.Source,
		server:     server,
	}
}

// WaitForNodes waits until the node sees exactly want running nodes, including itself.
func (b *Broker) WaitForNodes(ctx context.Context, want int) error {
	for {
		got, err := b.runningNodes(ctx)
		if err == nil && got == want {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("brokertest: %s sees %d running nodes instead of %d: %w", b, got, want, errors.Join(context.Cause(ctx), err))
		case <-time.After(pollInterval):
		}
	}
}

// runningNodes returns how many running nodes of its cluster the node sees, including itself.
func (b *Broker) runningNodes(ctx context.Context) (int, error) {
	var nodes []struct {
		Running bool `json:"running"`
	}
	if err := b.manage(ctx, http.MethodGet, "/api/nodes", nil, &nodes); err != nil {
		return 0, err
	}
	running := 0
	for _, node := range nodes {
		if node.Running {
			running++
		}
	}
	return running, nil
}

// UsesKhepri reports whether the node keeps its metadata in Khepri, and not in Mnesia.
func (b *Broker) UsesKhepri(ctx context.Context) (bool, error) {
	answer, err := b.evaluate(ctx, "rabbit_feature_flags:is_enabled(khepri_db).")
	return strings.Contains(answer, "true"), err
}

// UseDefaultTickTime makes all nodes of the cluster wait a minute for a silent peer, as RabbitMQ
// does by default. The change takes five seconds, and lasts until a node restarts.
func (b *Broker) UseDefaultTickTime(ctx context.Context) error {
	return b.Eval(ctx, `{_, []} = rpc:multicall(net_kernel, set_net_ticktime, [60, 5]),
		(fun Wait() ->
			{Times, []} = rpc:multicall(net_kernel, get_net_ticktime, []),
			lists:usort(Times) =:= [60] orelse begin timer:sleep(100), Wait() end
		end)().`)
}
