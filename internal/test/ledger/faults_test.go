package ledger

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// beginFault records a planned fault, which lasts until the returned function is called.
func (r *run) beginFault(text string) (end func()) {
	var i int
	r.account.update(func(a *account) {
		a.note("", "%s", text)
		i = a.beginFault()
	})
	return func() { r.account.update(func(a *account) { a.endFault(i) }) }
}

// A sharedBroker is the broker of several runs.
type sharedBroker struct {
	*brokertest.Broker // the first node
	nodes              []*brokertest.Broker
	// declaring keeps restarts and declarations apart, because RabbitMQ can leave a quorum queue
	// without a leader if it ends right after the declaration.
	declaring sync.RWMutex
}

// The times of a restart are the same for all seeds, so that they can share it.
const (
	prepareAt = 3 * time.Second
	haltAfter = 2 * time.Second // from the end of the preparation
)

// restart stops or kills the broker, and starts it again. The preparation can take long on a loaded
// machine. Publishers wait for prepared, so that messages are under way when the broker ends.
func (b *sharedBroker) restart(ctx context.Context, how feature, runs []*run, prepared chan<- struct{}) error {
	if how == noRestart {
		close(prepared)
		return nil
	}
	if how == rollingRestart {
		close(prepared)
		return b.roll(ctx, runs)
	}
	time.Sleep(prepareAt)
	b.declaring.Lock()
	defer b.declaring.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 2*maxWait)
	defer cancel()
	var err error
	halt := b.Stop
	if how == killBroker {
		halt, err = b.Kill, b.SaveQueues(ctx)
	}
	close(prepared)
	if err != nil {
		return err
	}
	time.Sleep(haltAfter)
	return duringFault(runs, string(how)+" begins", func() error {
		if err := halt(ctx); err != nil {
			return err
		}
		return b.Start(ctx)
	})
}

// duringFault records a restart as a fault of all runs.
func duringFault(runs []*run, text string, restart func() error) error {
	ends := make([]func(), len(runs))
	for i, r := range runs {
		ends[i] = r.beginFault(text)
	}
	err := restart()
	for i, r := range runs {
		ends[i]()
		r.noteBrokerBack()
	}
	return err
}

func (r *run) noteBrokerBack() {
	r.account.update(func(a *account) {
		a.brokerBack = time.Now()
		a.note("", "the broker is back")
	})
}

// killReplica replaces the oldest replica, which loses its network before it can shut down.
func (r *run) killReplica(ctx context.Context, _ event) error {
	return r.deploy(func() error {
		end := r.beginFault(r.replicas[0].name + " is killed")
		r.replicas[0].exit()
		r.stopOldest()
		end()
		return r.startReplica(ctx)
	})
}

func (r *run) cutNetwork(_ context.Context, e event) error {
	return r.breakNetwork(e, true, func(proxy *brokertest.FaultProxy) {
		proxy.Refuse()
		proxy.Cut()
	})
}

func (r *run) stallNetwork(_ context.Context, e event) error {
	noticed := e.direction == brokertest.Downstream && e.lasts > 2*heartbeat
	return r.breakNetwork(e, noticed, func(proxy *brokertest.FaultProxy) { proxy.Stall(e.direction) })
}

// breakNetwork gives one replica a network fault. If the replica must notice the fault, it lasts
// until Healthy reports it.
func (r *run) breakNetwork(e event, mustNotice bool, begin func(*brokertest.FaultProxy)) error {
	var p *replica
	if err := r.deploy(func() error { p = r.replicas[e.replica%len(r.replicas)]; return nil }); err != nil {
		return err
	}
	p.network.Lock()
	defer p.network.Unlock()
	end := r.beginFault(p.name + " loses its network")
	defer end()
	defer r.restoreNetwork(p)
	begin(p.proxy)
	time.Sleep(e.lasts)
	if mustNotice && !testwait.Poll(maxWait, func() bool { return p.consumer.Healthy() != nil }) {
		return fmt.Errorf("%s stays healthy without a broker", p.name)
	}
	return nil
}

func (r *run) restoreNetwork(p *replica) {
	p.proxy.Pass()
	if r.has[slowNetwork] {
		p.proxy.Slow(r.lag, 20_000) // a delivery takes about 20 ms, which is no fault
	}
}

func (r *run) outage(_ context.Context, e event) error {
	countDuring(&r.outages, e.lasts)
	return nil
}

func (r *run) throttle(_ context.Context, e event) error {
	countDuring(&r.throttles, e.lasts)
	return nil
}

func countDuring(active *atomic.Int32, d time.Duration) {
	active.Add(1)
	time.Sleep(d)
	active.Add(-1)
}
