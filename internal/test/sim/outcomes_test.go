package sim_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests what the result of a publish promises.

// withPublishing runs a test with a publisher that has declared its ladder. No queue is bound.
func withPublishing(t *testing.T, version string, kind ladder.QueueType, test func(*simulation, *ladder.Publisher)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &scenario{version: version, ladderType: kind}, new(history))
		t.Cleanup(func() { time.Sleep(stallLimit) })
		s.checker.publishing(plannedMessage{name: "any"})
		p, _ := s.readyPublisher()
		test(s, p)
	})
}

// messageIDs returns the IDs of the messages in a queue.
func (s *simulation) messageIDs(queue string) (ids []string) {
	s.broker.update(func() {
		for _, m := range s.broker.queues[queue].ready {
			ids = append(ids, m.header.messageID)
		}
	})
	return ids
}

func TestNilMeansThatTheMessageIsStored(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*broker){
		"none":            func(*broker) {},
		"nacks":           func(b *broker) { b.nacking.extend(5 * time.Second) },
		"cut connections": func(b *broker) { b.cutBeforeStore = 2 },
	} {
		for _, kind := range []ladder.QueueType{ladder.Quorum, ladder.Classic} {
			withPublishing(t, newVersion, kind, func(s *simulation, p *ladder.Publisher) {
				s.broker.update(func() { fault(s.broker) })
				require.NoError(s.t, p.PublishDelayed(s.t.Context(), "mail", 100*time.Second, anyMessage))
				s.broker.update(func() { s.broker.restart(time.Second) })
				assert.Len(s.t, s.messageIDs(s.ladder.Level(6)), 1, "%s ladder, fault: %s", kind, name)
			})
		}
	}
}

func TestMessageIsSentAgainWithItsID(t *testing.T) {
	t.Parallel()
	withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, p *ladder.Publisher) {
		s.broker.update(func() { s.broker.cutAfterStore = 2 })
		require.NoError(s.t, p.PublishDelayed(s.t.Context(), "mail", 100*time.Second, anyMessage))
		ids := s.messageIDs(s.ladder.Level(6))
		require.Len(s.t, ids, 3)
		assert.NotEmpty(s.t, ids[0])
		assert.Equal(s.t, []string{ids[0], ids[0]}, ids[1:])
	})
}

func TestPublishTriesUntilItsDeadlineOrTimeout(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fault       func(*simulation)
		safeToRetry bool
	}{
		"the broker is down": {func(s *simulation) { s.broker.restart(time.Hour) }, true},
		"the level nacks":    {func(s *simulation) { s.broker.nacking.extend(time.Hour) }, true},
		"the level is dead":  {func(s *simulation) { s.broker.queues[s.ladder.Level(6)].confirmGap = never }, false},
	} {
		// 0 means a context without a deadline, and 30 s is the default Timeout.
		for deadline, want := range map[time.Duration]time.Duration{0: 30 * time.Second, time.Second: time.Second, time.Minute: time.Minute} {
			withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, p *ladder.Publisher) {
				s.broker.update(func() { c.fault(s) })
				synctest.Wait()
				ctx, cancel := context.WithCancel(s.t.Context())
				defer time.AfterFunc(stallLimit, cancel).Stop()
				if deadline > 0 {
					ctx, cancel = context.WithTimeout(ctx, deadline)
					defer cancel()
				}
				began := time.Now()
				err := p.PublishDelayed(ctx, "mail", s.ladder.Horizon(), anyMessage)
				assert.Equal(s.t, want, time.Since(began), name)
				require.ErrorIs(s.t, err, context.DeadlineExceeded, name)
				if deadline == time.Second { // a later deadline can meet a nack that is on its way
					assert.Equal(s.t, c.safeToRetry, ladder.SafeToRetry(err), name)
				}
			})
		}
	}
}

// Other queues of the destination may have taken the message, and a classic queue can nack a message
// that it has stored.
func TestOnlyTheNackOfAQuorumLevelIsSafeToRetry(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind  ladder.QueueType
		delay time.Duration
		safe  bool
	}{{ladder.Quorum, time.Minute, true}, {ladder.Quorum, 0, false}, {ladder.Classic, time.Minute, false}} {
		withPublishing(t, newVersion, c.kind, func(s *simulation, p *ladder.Publisher) {
			s.broker.update(func() { s.broker.nacking.extend(time.Hour) })
			err := p.PublishDelayed(s.t.Context(), "mail", c.delay, anyMessage)
			require.ErrorIs(s.t, err, ladder.ErrNacked)
			assert.Equal(s.t, c.safe, ladder.SafeToRetry(err), "%s ladder, delay %v", c.kind, c.delay)
		})
	}
}

func TestPriorityIsRefusedWhereItMakesMessagesLate(t *testing.T) {
	t.Parallel()
	urgent := anyMessage
	urgent.Priority = 9
	for version, want := range map[string]error{"3.13.7": nil, "4.0.0": ladder.ErrInvalidMessage, "4.2.6": ladder.ErrInvalidMessage, "4.3.0": nil} {
		withPublishing(t, version, ladder.Quorum, func(s *simulation, p *ladder.Publisher) {
			assert.ErrorIs(s.t, p.PublishDelayed(s.t.Context(), "mail", time.Minute, urgent), want, version)
		})
		withPublishing(t, version, ladder.Classic, func(s *simulation, p *ladder.Publisher) {
			assert.NoError(s.t, p.PublishDelayed(s.t.Context(), "mail", time.Minute, urgent), version)
		})
	}
}

func TestMessageArrivesWhenDueOrWithinItsSlack(t *testing.T) {
	t.Parallel()
	withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, p *ladder.Publisher) {
		for delay := 700 * time.Millisecond; delay < 40*time.Second; delay += 1300 * time.Millisecond {
			for _, slack := range []time.Duration{0, 1500 * time.Millisecond, 3 * time.Second, 10 * time.Second} {
				due := time.Now().Add(delay)
				require.NoError(s.t, p.PublishDelayed(s.t.Context(), "mail", delay, anyMessage, ladder.WithSlack(slack)))
				time.Sleep(time.Minute)
				s.broker.update(func() {
					parked := s.broker.queues[s.ladder.ParkingQueue()].ready
					assert.WithinRange(s.t, parked[len(parked)-1].arrived, due, due.Add(max(slack, time.Second-1)), "%v with a slack of %v", delay, slack)
				})
			}
		}
	})
}

// A goroutine that outlives its request has such a context.
func TestEndedContextIsBlamed(t *testing.T) {
	t.Parallel()
	withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, p *ladder.Publisher) {
		canceled, cancel := context.WithCancel(s.t.Context())
		cancel()
		expired, cancel := context.WithTimeout(s.t.Context(), 0)
		defer cancel()
		for _, ctx := range []context.Context{canceled, expired} {
			errs := []error{p.PublishDelayed(ctx, "mail", time.Minute, anyMessage), p.PublishAt(ctx, "mail", time.Now(), anyMessage)}
			const moreThanInFlight = 2500
			var batch *ladder.BatchError
			require.ErrorAs(s.t, p.PublishBatch(ctx, slices.Repeat([]ladder.Message{{Destination: "mail"}}, moreThanInFlight)), &batch)
			require.Len(s.t, batch.Failed, moreThanInFlight)
			for _, err := range append(errs, batch.Failed[0].Err, batch.Failed[moreThanInFlight-1].Err) {
				require.EqualError(s.t, err, "ladder: not sent, because the context had ended before the publish: "+ctx.Err().Error())
				require.ErrorIs(s.t, err, ctx.Err())
				require.ErrorIs(s.t, err, ladder.ErrNotConnected)
				assert.True(s.t, ladder.SafeToRetry(err))
			}
			require.ErrorContains(s.t, p.Publish(ctx, "*", anyMessage), "invalid destination")
		}
	})
}

func TestLostConnectionIsBlamedIfTheContextEndsLater(t *testing.T) {
	t.Parallel()
	withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, p *ladder.Publisher) {
		s.broker.update(func() { s.broker.restart(time.Hour) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		defer cancel()
		var batch *ladder.BatchError
		require.ErrorAs(s.t, p.PublishBatch(ctx, slices.Repeat([]ladder.Message{{Destination: "mail"}}, 2500)), &batch)
		for _, failed := range batch.Failed {
			require.ErrorContains(s.t, failed.Err, "not connected")
		}
	})
}
