package ladder

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/gate"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// A holdReporter tells the log, the journal and the Observer when a consumer holds back its queue
// or a customer key (see ConsumerConfig.Key).
type holdReporter struct {
	queue    string
	byKey    bool
	help     string // the command that shows the hold
	logger   *slog.Logger
	observer Observer      // or nil
	busy     *busyReporter // nil without ConsumerConfig.Key

	// These fields are set when the consumer has connected.
	recorder       atomic.Pointer[journalRecorder]
	queueArguments atomic.Pointer[amqp.Table]
}

func (l *Ladder) newHoldReporter(config ConsumerConfig) *holdReporter {
	logger, observer := config.Connection.loggerAndObserver()
	r := &holdReporter{
		queue:    config.Queue,
		byKey:    config.Key != nil,
		help:     l.consumerHints(config).Command("status", config.Queue),
		logger:   logger,
		observer: observer,
	}
	if r.byKey {
		r.busy = &busyReporter{
			queue:    r.queue,
			help:     r.help,
			id:       rand.Text(),
			logger:   logger,
			observer: observer,
			recorder: &r.recorder,
			keys:     map[string]*busyKey{},
			due:      map[int64]map[*keyBacklog]int{},
			held:     map[string]bool{},
		}
	}
	return r
}

func (r *holdReporter) began(h gate.Hold) {
	r.busy.setHeld(h.Key, true)
	attributes := []any{"queue", r.queue, "error", fmt.Sprint(h.Cause), "next_probe", h.NextProbe.UTC()}
	if r.byKey {
		r.logger.Warn("ladder: a key is unavailable, its messages wait in the ladder", append(attributes, "key", h.Key, suggest.Key, r.help)...)
	} else {
		if limits := r.queueLimits(); limits != "" {
			attributes = append(attributes, "queue_limits", limits,
				"note", "these limits can drop or refuse the waiting messages; with a constant ConsumerConfig.Key, they wait in the ladder")
		}
		r.logger.Warn("ladder: a dependency is unavailable, consumer holds back", append(attributes, suggest.Key, r.help)...)
	}
	r.extended(h)
	r.notify(HoldBackObserver.HoldBackBegan, KeyObserver.KeyHoldBegan, HoldBackEvent{Queue: r.queue, Key: h.Key, Err: h.Cause})
}

func (r *holdReporter) extended(h gate.Hold) { r.recorder.Load().recordHold(h, r.byKey) }

func (r *holdReporter) ended(h gate.Hold, lasted time.Duration, why string) {
	r.busy.setHeld(h.Key, false)
	attributes := []any{"queue", r.queue, "lasted", lasted.Round(time.Millisecond).String(), "reason", why}
	if r.byKey {
		r.logger.Info("ladder: a key is no longer held back", append(attributes, "key", h.Key)...)
	} else {
		r.logger.Info("ladder: consumer no longer holds back", attributes...)
	}
	r.recorder.Load().recordHoldEnd(h, why)
	r.notify(HoldBackObserver.HoldBackEnded, KeyObserver.KeyHoldEnded, HoldBackEvent{Queue: r.queue, Key: h.Key, Err: h.Cause, Duration: lasted})
}

func (r *holdReporter) notify(forQueue func(HoldBackObserver, HoldBackEvent), forKey func(KeyObserver, HoldBackEvent), e HoldBackEvent) {
	if o, ok := r.observer.(HoldBackObserver); ok && !r.byKey {
		forQueue(o, e)
	}
	if o, ok := r.observer.(KeyObserver); ok && r.byKey {
		forKey(o, e)
	}
}

// queueLimits lists the queue's arguments that limit a backlog. AMQP does not show policies.
func (r *holdReporter) queueLimits() string {
	arguments := r.queueArguments.Load()
	if arguments == nil {
		return ""
	}
	var limits []string
	for _, name := range []string{"x-message-ttl", "x-max-length", "x-max-length-bytes"} {
		if value, ok := (*arguments)[name]; ok {
			limits = append(limits, fmt.Sprintf("%s=%v", name, value))
		}
	}
	return strings.Join(limits, ", ")
}
