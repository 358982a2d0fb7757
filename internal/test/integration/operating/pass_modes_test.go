package operating_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

// Move, Realign, ScanDelayed and StopDelayed share their pass through the levels. This file tests
// how they differ.

// A pass runs one of these operations. A stop chooses the messages whose IDs begin with "chosen".
type pass struct {
	operation ops.ActionKind
	from, to  *site // they differ only for a move
	progress  func(ops.Result)
	shown     []string // the IDs that a scan or a stop has shown to its caller
}

func newPass(t *testing.T, operation ops.ActionKind, levels int) *pass {
	t.Helper()
	config := ladder.Config{Levels: levels, Unit: time.Hour}
	s := newSite(t, brokertest.For(t).Broker, config)
	p := &pass{operation: operation, from: s, to: s}
	if operation == ops.ActionMove {
		p.to = newSite(t, s.broker, config)
	}
	p.connect(fixture.Patient(s.url))
	return p
}

// connect gives the pass an operator with the connection.
func (p *pass) connect(connection *ladder.Connection) {
	p.from.operator = p.from.newOperator(func(c *ops.Config) {
		c.Connection = connection
		if p.operation == ops.ActionMove {
			withoutAPI(c) // a move would wait for the statistics
		}
	})
}

func (p *pass) run(ctx context.Context) (ops.Result, error) {
	o := p.from.operator
	config := ops.ScanConfig{Progress: p.progress}
	show := func(m ops.Delayed) { p.shown = append(p.shown, m.MessageID) }
	switch p.operation {
	case ops.ActionMove:
		return o.Move(ctx, p.to.operator, p.progress)
	case ops.ActionRealign:
		return o.Realign(ctx, p.progress)
	case ops.ActionScan:
		return o.ScanDelayed(ctx, config, show)
	default:
		return o.StopDelayed(ctx, config, func(m ops.Delayed) bool {
			show(m)
			return strings.HasPrefix(m.MessageID, "chosen")
		})
	}
}

// dueInHalfAnHour returns a message whose copy goes to level 0.
func dueInHalfAnHour(id string) amqp.Publishing {
	due := time.Now().Add(30 * time.Minute)
	return amqp.Publishing{MessageId: id, Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli()}}
}

// assertIDs empties a queue, and compares its messages' IDs. It adds a star to the ID of a message
// that has the mark of a pass.
func (s *site) assertIDs(queue string, want []string) {
	s.Helper()
	s.waitForDepth(queue, len(want))
	ch := fixture.ChannelOn(s, s.conn)
	var got []string
	for range want {
		raw, _, err := ch.Get(queue, true)
		require.NoError(s, err)
		if _, hasMark := raw.Headers[wire.HeaderPass].(string); hasMark {
			raw.MessageId += "*"
		}
		got = append(got, raw.MessageId)
	}
	assert.ElementsMatch(s, want, got, queue)
}

func TestPassHandlesEachKindOfMessage(t *testing.T) {
	t.Parallel()
	for operation, want := range map[ops.ActionKind]struct {
		done, kept, errors                    int
		shown, level, holding, stopped, moved []string
	}{
		ops.ActionMove: {
			done: 5, kept: 2, errors: 2,
			level: []string{"unbound", "wrong key"},
			moved: []string{"plain", "chosen", "undated", "chosen undated", "ready"},
		},
		ops.ActionRealign: {
			done: 4, kept: 3, errors: 3,
			level: []string{"plain*", "chosen*", "unbound*", "ready*", "undated", "chosen undated", "wrong key"},
		},
		ops.ActionScan: {
			done: 3, kept: 3, errors: 3,
			shown:   []string{"plain", "chosen", "unbound", "undated", "chosen undated"},
			level:   []string{"plain*", "chosen*", "unbound*", "undated", "chosen undated", "wrong key"},
			holding: []string{"ready"},
		},
		ops.ActionStop: {
			done: 2, kept: 4, errors: 2,
			shown:   []string{"plain", "chosen", "unbound", "undated", "chosen undated"},
			level:   []string{"plain*", "unbound*", "undated", "wrong key"},
			holding: []string{"ready"},
			stopped: []string{"chosen", "chosen undated"},
		},
	} {
		t.Run(string(operation), func(t *testing.T) {
			t.Parallel()
			p := newPass(t, operation, 1)
			s := p.from
			brokertest.UseLevels(t, s.url)
			s.do(func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(fixture.Unhurried(t), ch) })
			const key = "1." + boundDestination
			level := s.ladder.Level(0)
			s.publish(level, key, dueInHalfAnHour("plain"))
			s.publish(level, key, dueInHalfAnHour("chosen"))
			s.publish(level, "1.nowhere", dueInHalfAnHour("unbound"))
			s.publish(level, key, amqp.Publishing{MessageId: "undated"})
			s.publish(level, key, amqp.Publishing{MessageId: "chosen undated"})
			s.publish("", level, dueInHalfAnHour("wrong key"))
			s.putReady("ready", 30*time.Minute, time.Hour)

			result, err := p.run(fixture.Unhurried(t))
			require.NoError(t, err)
			assert.Equal(t, want.done, result.Done)
			assert.Equal(t, want.kept, result.Kept)
			// A scan also reports the ready message, if the statistics show it already.
			isAboutHolding := func(err error) bool { return errors.Is(err, ops.ErrHolding) }
			assert.Len(t, slices.DeleteFunc(result.Errors, isAboutHolding), want.errors)
			assert.Equal(t, want.shown, p.shown)
			s.assertIDs(level, want.level)
			s.assertIDs(s.ladder.HoldingQueue(boundDestination), want.holding)
			if want.moved != nil {
				p.to.assertIDs(level, want.moved)
			}
			if want.stopped != nil {
				s.assertIDs(s.ladder.StoppedQueue(), want.stopped)
				return
			}
			queues, err := s.broker.Queues(testwait.Context(t), s.vhost)
			require.NoError(t, err)
			assert.NotContains(t, queues, s.ladder.StoppedQueue())
		})
	}
}

// The copy lands in a level that the pass has yet to read.
func TestPassDoesNotCountItsOwnCopy(t *testing.T) {
	t.Parallel()
	for operation, want := range map[ops.ActionKind]struct{ done, kept, shown int }{
		ops.ActionRealign: {done: 1},
		ops.ActionScan:    {done: 1, shown: 1},
		ops.ActionStop:    {kept: 1, shown: 1},
	} {
		t.Run(string(operation), func(t *testing.T) {
			t.Parallel()
			p := newPass(t, operation, 2)
			p.from.publish(p.from.ladder.Level(1), "1.1."+boundDestination, dueInHalfAnHour("plain"))
			result, err := p.run(fixture.Unhurried(t))
			p.from.does(want.done)(result, err)
			assert.Equal(t, want.kept, result.Kept)
			assert.Len(t, p.shown, want.shown)
			p.from.assertIDs(p.from.ladder.Level(0), []string{"plain*"})
		})
	}
}

// onEachPass runs a test for each operation, with one chosen message in the only level.
func onEachPass(t *testing.T, test func(t *testing.T, p *pass, mustSeeAll bool)) {
	t.Helper()
	for operation, mustSeeAll := range map[ops.ActionKind]bool{
		ops.ActionMove:    false,
		ops.ActionRealign: false,
		ops.ActionScan:    true,
		ops.ActionStop:    true,
	} {
		t.Run(string(operation), func(t *testing.T) {
			t.Parallel()
			p := newPass(t, operation, 1)
			p.from.publish(p.from.ladder.Level(0), "1."+boundDestination, dueInHalfAnHour("chosen"))
			test(t, p, mustSeeAll)
		})
	}
}

// A logHook gets each line of a log.
type logHook func(line string)

func (h logHook) Write(line []byte) (int, error) {
	h(string(line))
	return len(line), nil
}

func TestPassFindsTheLockTaken(t *testing.T) {
	t.Parallel()
	onEachPass(t, func(t *testing.T, p *pass, mustSeeAll bool) {
		t.Helper()
		s := p.from
		lock := s.ladder.String() + ".scan-lock"
		s.do(func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(lock, false, false, true, false, amqp.Table{"x-queue-type": "classic"})
			return err
		})
		warnings := 0
		unlock := logHook(func(line string) {
			if strings.Contains(line, "waiting until another operator has read the levels") {
				warnings++
				deleteQueue(lock)(s)
			}
		})
		connection := fixture.Patient(s.url)
		connection.Logger = slog.New(slog.NewTextHandler(unlock, nil))
		p.connect(connection)

		result, err := p.run(fixture.Unhurried(t))
		if mustSeeAll {
			require.ErrorIs(t, err, ops.ErrOtherReader)
			assert.Empty(t, p.shown)
			return
		}
		s.does(1)(result, err)
		assert.Equal(t, 1, warnings)
	})
}

func TestPassMayNotDeclareTheLock(t *testing.T) {
	t.Parallel()
	onEachPass(t, func(t *testing.T, p *pass, mustSeeAll bool) {
		t.Helper()
		url := p.from.user(ops.Permissions{Configure: `^(?!.*scan-lock)`, Write: ".*", Read: ".*"})
		p.connect(fixture.Patient(url))
		result, err := p.run(fixture.Unhurried(t))
		if mustSeeAll {
			require.ErrorIs(t, err, ladder.ErrAccessRefused)
			require.ErrorContains(t, err, "scan-lock")
			assert.Empty(t, p.shown)
			return
		}
		p.from.does(1)(result, err)
	})
}

func TestPassMissesAMessage(t *testing.T) {
	t.Parallel()
	onEachPass(t, func(t *testing.T, p *pass, mustSeeAll bool) {
		t.Helper()
		s := p.from
		level := s.ladder.Level(0)
		s.publish(level, "1."+boundDestination, dueInHalfAnHour("missed"))
		takeNext := sync.OnceFunc(func() {
			raw, _, err := fixture.ChannelOn(t, s.conn).Get(level, true)
			require.NoError(t, err)
			require.Equal(t, "missed", raw.MessageId)
		})
		p.progress = func(ops.Result) { takeNext() }
		result, err := p.run(fixture.Unhurried(t))
		s.does(1)(result, err)
		unseen := strings.Join(result.Unseen, "\n")
		assert.Equal(t, mustSeeAll, strings.Contains(unseen, "messages that waited at the start"), unseen)
	})
}

// The message has two reasons to stay, because its delay is also too long to repeat.
func TestMoveChecksTheDestinationBeforeTheDueTime(t *testing.T) {
	t.Parallel()
	from := withoutStandIn(t)
	to := newSite(t, from.broker, fixture.Slow())
	ctx := fixture.Unhurried(t)
	to.do(func(ch *amqp.Channel) error { return to.ladder.Unbind(ctx, ch, boundQueue, boundDestination) })
	from.putReady("long delay", -time.Minute, 2*time.Hour)
	result, err := from.newOperator(withoutAPI).Move(ctx, to.operator, nil)
	require.NoError(t, err)
	require.ErrorIs(t, errors.Join(result.Errors...), ops.ErrUnbound)
}

func TestPassIsNotedInTheJournal(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Unit: time.Hour, Journal: true})
	ctx := fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx))
	s.publish(s.ladder.Level(0), "1."+boundDestination, dueInHalfAnHour("chosen"))
	operations := []ops.ActionKind{ops.ActionScan, ops.ActionStop}
	for _, operation := range operations {
		p := pass{operation: operation, from: s, to: s}
		s.does(1)(p.run(ctx))
	}
	awaitJournal(t, s.operator.JournalReader(time.Time{}), func(c *assert.CollectT, j *ops.Journal) {
		var noted []ops.ActionKind
		for _, action := range j.Actions(ops.Query{}) {
			noted = append(noted, action.Kind)
		}
		assert.Equal(c, operations, noted)
		assert.Equal(c, []ops.NoteKind{"stopped"}, storyOf(j, "chosen"))
	})
}

func TestScanShowsNoImpossibleDueTime(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	tooLate := time.Now().AddDate(0, 0, 100)
	s.publish(s.ladder.Level(0), "1."+boundDestination, amqp.Publishing{
		MessageId: "impossible",
		Headers:   amqp.Table{ladder.HeaderNotBefore: tooLate.UnixMilli()},
	})
	shown := s.scanDelayed()
	require.Contains(t, shown, "impossible")
	assert.Zero(t, shown["impossible"].NotBefore)
}
