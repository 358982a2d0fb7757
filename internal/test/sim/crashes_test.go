package sim_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file draws what raises delivery counts, and lets processes die and start again.

const (
	kill eventKind = "a process is killed"

	restartDelay = time.Second // until a supervisor starts a dead replica again
)

// crashes are the causes of high delivery counts. The zero value has none.
type crashes struct {
	killers      int           // messages whose handler ends the process
	initialCount int           // of each message, as if an earlier program had crashed that often
	dyingTime    time.Duration // for which the broker still delivers to a process that does nothing more
	series       eventKind     // happens many times in a row; "" for none
}

// addCrashes changes a third of the scenarios with a quorum queue. It has a source of its own, so that
// it does not change what a seed draws before it.
func (s *scenario) addCrashes(seed int) {
	r := rand.New(rand.NewPCG(uint64(seed), 4))
	if s.queueType != ladder.Quorum || !oneIn(r, 3) {
		return
	}
	if oneIn(r, 2) && !s.rollout { // the strictest promises hold only without other events
		s.events = nil
		s.confirmDelay = promptly
		s.storeTime = 0
	}
	s.addKillers(r, pick(r, 0, 0, 1, 1, 1, 3))
	if s.killers == 0 || oneIn(r, 4) {
		s.addSeries(r)
	}
	s.dyingTime = pick(r, 0, 0, 5*time.Second)
	if oneIn(r, 4) && s.deliveryLimit == 0 {
		s.initialCount = pick(r, 4, 9, 12)
	}
}

func (s *scenario) addKillers(r *rand.Rand, count int) {
	s.killers = count
	for _, i := range r.Perm(len(s.messages))[:count] {
		s.messages[i].kills = true
	}
}

// newManyKillersScenario returns a scenario in which only killers interrupt the consumers. There are
// so many of them that their suspects meet each other.
func newManyKillersScenario(seed int) *scenario {
	r := rand.New(rand.NewPCG(uint64(seed), 9))
	s := &scenario{
		version:      pick(r, oldVersion, newVersion),
		confirmDelay: promptly,
		ladderType:   ladder.Quorum,
		queueType:    ladder.Quorum,
		passive:      oneIn(r, 3),
		replicas:     pick(r, 1, 2, 3, 3, 6),
		concurrency:  pick(r, 3, 10, 10),
		handlerTime:  pick(r, time.Second, 2*time.Second, 8*time.Second),
		batchSize:    1,
		publishGap:   pick(r, 0, time.Second),
	}
	for range messageCount {
		s.addMessage(r)
	}
	s.addKillers(r, pick(r, 2, 6, 12, 12))
	s.dyingTime = pick(r, 0, 0, time.Second, 5*time.Second)
	return s
}

// addSeries interrupts the consumers more often than the default delivery limit allows.
func (s *scenario) addSeries(r *rand.Rand) {
	const length = defaultDeliveryLimit + 5
	s.series = pick(r, kill, networkCut, consumerRestart)
	gap := pick(r, 1500*time.Millisecond, 4*time.Second)
	var events []event
	for range length {
		events = append(events, event{kind: s.series, gap: gap, replica: r.IntN(s.replicas)})
	}
	s.events = slices.Insert(s.events, r.IntN(len(s.events)+1), events...)
}

func (c crashes) describe() string {
	return fmt.Sprintf("%d killers, initial count %d, dying takes %v", c.killers, c.initialCount, c.dyingTime)
}

// mayDie reports whether a process can end without a shutdown.
func (s *scenario) mayDie() bool { return s.killers > 0 || s.has(kill) }

// kill ends a process. Its goroutines go on until its consumer is stopped, but can reach neither
// the broker nor the checker. It needs the lock.
func (s *simulation) kill(process *client) {
	if process.dead {
		return
	}
	s.history.addf(eventPrefix+"%s dies", process.name)
	process.dead = true
	s.checker.died(process)
	for _, c := range s.broker.connections {
		if c.client == process {
			_ = c.socket.Close()
			s.broker.after(s.dyingTime, c.close)
		}
	}
	s.broker.after(s.dyingTime, func() { close(process.died) })
}

// whileAlive is like broker.update, but does nothing for a dead process.
func (s *simulation) whileAlive(process *client, change func()) {
	s.broker.update(func() {
		if !process.dead {
			change()
		}
	})
}

// startReplica returns when a replica is ready. It starts the replica again whenever that dies.
func (s *simulation) startReplica(i int) (stop func()) {
	start := func() (*client, func()) {
		process := newProcess(replicaName(i))
		stop := s.startConsumer(process, s.passive)
		s.broker.update(func() { s.processes[i] = process })
		return process, stop
	}
	process, stopProcess := start()
	stopping, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stopping:
				stopProcess()
				return
			case <-process.died:
				go stopProcess()
				time.Sleep(restartDelay)
				process, stopProcess = start()
			}
		}
	}()
	return func() {
		close(stopping)
		<-stopped
	}
}

func newProcess(name string) *client { return &client{name: name, died: make(chan struct{})} }
