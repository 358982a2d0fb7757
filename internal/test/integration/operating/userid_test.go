package operating_test

import (
	"context"
	"errors"
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

// A republishing is an operation, with the queues that it reads and fills.
type republishing struct {
	// put publishes messages, and returns the queues that they are in before and after run.
	put func(s, next *site, n int, message func(int) amqp.Publishing) (source, target string)
	run func(ctx context.Context, from, to *ops.Operator, option ops.RepublishOption) (ops.Result, error)
}

func putWaiting(s *site, n int, message func(int) amqp.Publishing) (level string) {
	s.Helper()
	level = s.ladder.Level(1)
	s.putThrough(level, "1.1."+boundDestination, n, message)
	return level
}

func putParked(s *site, n int, message func(int) amqp.Publishing) (queue string) {
	s.Helper()
	s.putThrough(s.ladder.DeliveryExchange(), "0.0.nobody", n, message)
	return s.ladder.ParkingQueue()
}

func move(ctx context.Context, from, to *ops.Operator, option ops.RepublishOption) (ops.Result, error) {
	return hasty(from).Move(ctx, to, nil, option)
}

var republishings = map[string]republishing{
	"Realign": {
		put: func(s, _ *site, n int, message func(int) amqp.Publishing) (string, string) {
			return putWaiting(s, n, message), s.ladder.Level(0)
		},
		run: func(ctx context.Context, from, _ *ops.Operator, option ops.RepublishOption) (ops.Result, error) {
			return from.Realign(ctx, nil, option)
		},
	},
	"Move": {
		put: func(s, next *site, n int, message func(int) amqp.Publishing) (string, string) {
			return putWaiting(s, n, message), next.ladder.Level(0)
		},
		run: move,
	},
	"Move of stopped messages": {
		put: func(s, next *site, n int, message func(int) amqp.Publishing) (string, string) {
			putWaiting(s, n, message)
			s.does(n)(s.operator.StopDelayed(fixture.Unhurried(s), ops.ScanConfig{}, everything))
			return s.ladder.StoppedQueue(), next.ladder.StoppedQueue()
		},
		run: move,
	},
	"MoveParked": {
		put: func(s, next *site, n int, message func(int) amqp.Publishing) (string, string) {
			return putParked(s, n, message), next.ladder.ParkingQueue()
		},
		run: func(ctx context.Context, from, to *ops.Operator, option ops.RepublishOption) (ops.Result, error) {
			return from.MoveParked(ctx, to, nil, option)
		},
	},
	"ReplayParked": {
		put: func(s, _ *site, n int, message func(int) amqp.Publishing) (string, string) {
			return putParked(s, n, message), s.ladder.Level(0)
		},
		run: func(ctx context.Context, from, _ *ops.Operator, option ops.RepublishOption) (ops.Result, error) {
			choose := func(ops.Parked) string { return boundDestination }
			return from.ReplayParked(ctx, choose, nil, option)
		},
	},
	"ReplayFailed": {
		put: func(s, _ *site, n int, message func(int) amqp.Publishing) (string, string) {
			s.putThrough("", failedQueue, n, func(i int) amqp.Publishing {
				m := message(i)
				m.Headers[ladder.HeaderFailureQueue] = boundQueue
				return m
			})
			return failedQueue, boundQueue
		},
		run: func(ctx context.Context, from, _ *ops.Operator, option ops.RepublishOption) (ops.Result, error) {
			return from.ReplayFailed(ctx, boundQueue, nil, option)
		},
	},
}

// A userIDTrial has two ladders, and operators whose user has not published the messages.
type userIDTrial struct {
	*site
	next     *site
	from, to *ops.Operator
}

func newUserIDTrial(t *testing.T, tags string) userIDTrial {
	t.Helper()
	config := oneLevel
	config.Levels = 2
	s := newSite(t, brokertest.For(t).Broker, config)
	brokertest.UseLevels(t, s.url)
	config.Name = "next"
	next := s.beside(config)
	mailer := ops.ConsumerObjects{Queue: boundQueue, Destinations: []string{boundDestination}}
	require.NoError(t, next.operator.Declare(fixture.Unhurried(t), mailer))
	_, url := s.as("operator", tags)
	asUser := func(c *ops.Config) { c.Connection = fixture.Patient(url) }
	return userIDTrial{site: s, next: next, from: s.newOperator(asUser), to: next.newOperator(asUser)}
}

// assertUsers empties a queue, and compares the UserId of each MessageId.
func (s *site) assertUsers(queue string, want map[string]string) {
	s.Helper()
	s.waitForDepth(queue, len(want))
	ch := fixture.ChannelOn(s, s.conn)
	got := map[string]string{}
	for range want {
		raw := s.next(ch, queue)
		require.NoError(s, raw.Ack(false))
		got[raw.MessageId] = raw.UserId
	}
	assert.Equal(s, want, got, queue)
	s.waitForDepth(queue, 0)
}

func TestAnotherUsersMessageStaysUntilItsUserIDMayGo(t *testing.T) {
	t.Parallel()
	const others = moreThanABatch // more than Result.Errors holds, too
	for name, operation := range republishings {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newUserIDTrial(t, "")
			ctx := fixture.Unhurried(t)
			free, foreign := map[string]string{}, map[string]string{}
			source, target := operation.put(s.site, s.next, others+2, func(i int) amqp.Publishing {
				m := dueInHalfAnHour(strconv.Itoa(i))
				if i == 1 || i == others+1 {
					free[m.MessageId] = ""
					return m
				}
				foreign[m.MessageId] = ""
				m.UserId = s.login()
				return m
			})
			for _, done := range []int{len(free), 0} {
				result, err := operation.run(ctx, s.from, s.to, ops.DropUserIDs(false))
				require.NoError(t, err)
				require.ErrorIs(t, errors.Join(result.Errors...), ops.ErrUserID)
				assert.Equal(t, done, result.Done)
				assert.Equal(t, others, result.Kept)
				assert.Equal(t, others, result.KeptForUserID)
				assert.Zero(t, result.DroppedUserIDs)
				s.waitForDepth(source, others)
				s.assertUsers(target, free)
				clear(free)
			}

			result, err := operation.run(ctx, s.from, s.to, ops.DropUserIDs(true))
			s.does(others)(result, err)
			assert.Zero(t, result.KeptForUserID)
			assert.Equal(t, others, result.DroppedUserIDs)
			s.assertUsers(target, foreign)
			s.waitForDepth(source, 0)
		})
	}
}

func TestNoMessageStaysForAUserIDThatTheOperatorMaySet(t *testing.T) {
	t.Parallel()
	for name, operation := range republishings {
		for _, who := range []string{"publisher", "impersonator"} {
			t.Run(name+" by the "+who, func(t *testing.T) {
				t.Parallel()
				s := newUserIDTrial(t, "impersonator")
				if who == "publisher" {
					s.from, s.to = s.operator, s.next.operator
				}
				_, target := operation.put(s.site, s.next, 1, func(int) amqp.Publishing {
					m := dueInHalfAnHour("payment")
					m.UserId = s.login()
					return m
				})
				s.does(1)(operation.run(fixture.Unhurried(t), s.from, s.to, ops.DropUserIDs(false)))
				s.assertUsers(target, map[string]string{"payment": s.login()})
			})
		}
	}
}

// Only the first message of a level can expire, so a message that changed its place would be late.
func TestMessagesThatStayForTheirUserIDKeepTheirOrder(t *testing.T) {
	t.Parallel()
	const n = 450 // several windows
	s := newUserIDTrial(t, "")
	level := putWaiting(s.site, n, func(i int) amqp.Publishing {
		m := dueInHalfAnHour(strconv.Itoa(i))
		if i%2 == 0 {
			m.UserId = s.login()
		}
		return m
	})
	for range 2 {
		result, err := s.from.Realign(fixture.Unhurried(t), nil)
		require.NoError(t, err)
		require.Equal(t, n/2, result.KeptForUserID)
	}
	s.waitForDepth(level, n/2)
	ch := fixture.ChannelOn(t, s.conn)
	for i := 0; i < n; i += 2 {
		raw := s.site.next(ch, level)
		require.Equal(t, strconv.Itoa(i), raw.MessageId)
		require.Equal(t, s.login(), raw.UserId)
		require.NotContains(t, raw.Headers, wire.HeaderPass)
	}
}

// The consumer has signed the UserId together with the body, so only a correction loses it.
func TestCorrectionOfAMessageWithASignedUserID(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	ctx := fixture.Unhurried(t)
	_, url := s.as("consumer", "")
	seen, _ := s.failing(t, "billing", fixture.ConnectionTo(url))
	failsFrom := func(user string) {
		t.Helper()
		for range 2 {
			require.Equal(t, user, fixture.Receive(t, seen).UserId)
		}
		fixture.WaitForCount(t, s.url, "billing.failed", 1)
	}
	s.publish("shop", "payment.made", amqp.Publishing{UserId: s.login(), Body: []byte("10 euros")})
	failsFrom(s.login())
	_, url = s.as("operator", "")
	o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(url) })
	all := func(*ladder.Delivery) bool { return true }

	result, err := o.CorrectFailed(ctx, "billing", all, []byte("11 euros"))
	require.NoError(t, err)
	require.ErrorIs(t, errors.Join(result.Errors...), ops.ErrUserID)
	assert.Equal(t, 1, result.KeptForUserID)
	s.does(1)(o.ReplayFailed(ctx, "billing", nil))
	failsFrom(s.login())

	result, err = o.CorrectFailed(ctx, "billing", all, []byte("11 euros"), ops.DropUserIDs(true))
	s.does(1)(result, err)
	assert.Equal(t, 1, result.DroppedUserIDs)
	failsFrom("")
	s.does(1)(o.CorrectFailed(ctx, "billing", all, []byte("12 euros")))
}
