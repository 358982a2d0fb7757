package operating_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func (s *site) publishIn(delay time.Duration, destination string, msg amqp.Publishing) {
	s.Helper()
	route, err := s.ladder.Route(delay, destination)
	require.NoError(s, err)
	s.publish(route.Exchange, route.Key, msg)
}

// fill puts messages with random delays into the levels, and returns the due time of each by its
// ID.
func (s *site) fill(n int, least, most time.Duration) map[string]time.Time {
	s.Helper()
	return s.fillFrom(0, n, least, most)
}

// fillFrom is like fill, with IDs that begin at a number.
func (s *site) fillFrom(first, n int, least, most time.Duration) map[string]time.Time {
	s.Helper()
	p, err := openLevelPublisher(s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
	require.NoError(s, err)
	due := make(map[string]time.Time, n)
	for start := 0; start < n; start += 5000 {
		batch := make([]ladder.Message, min(5000, n-start))
		for i := range batch {
			id := fmt.Sprintf("m%d", first+start+i)
			at := time.Now().Add(least + rand.N(most-least))
			due[id] = at
			batch[i] = ladder.Message{Destination: boundDestination, At: at, Publishing: amqp.Publishing{MessageId: id}}
		}
		require.NoError(s, p.PublishBatch(testwait.Context(s), batch))
	}
	require.NoError(s, p.Close(testwait.Context(s)))
	return due
}

// withAnotherReader puts two messages into the highest level of a new ladder. The returned channel
// has read one of them, and has not acknowledged it.
func withAnotherReader(t *testing.T, queueType ladder.QueueType) (s *site, reader *amqp.Channel) {
	t.Helper()
	s = newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Unit: time.Hour, QueueType: queueType})
	s.fill(2, 50*time.Minute, time.Hour)
	reader, err := s.conn.Channel()
	require.NoError(t, err)
	_, found, err := reader.Get(s.ladder.Level(0), false)
	require.NoError(t, err)
	require.True(t, found)
	return s, reader
}

func openLevelPublisher(l *ladder.Ladder, config ladder.PublisherConfig) (*ladder.Publisher, error) {
	return ladder.NewPublisher(fixture.Internals.WithoutHolding(l), config)
}

// putNumbered puts n messages into a ladder with oneLevel. Their IDs count from 0.
func (s *site) putNumbered(n int, hasDueTime func(i int) bool) {
	due := amqp.Table{ladder.HeaderNotBefore: time.Now().Add(30 * time.Minute).UnixMilli()}
	s.putThrough(s.ladder.Level(0), "1."+boundDestination, n, func(i int) amqp.Publishing {
		if hasDueTime(i) {
			return amqp.Publishing{MessageId: strconv.Itoa(i), Headers: due}
		}
		return amqp.Publishing{MessageId: strconv.Itoa(i)}
	})
}

// putFromAnotherUser puts a message with a UserId into a ladder with oneLevel, and returns an
// operator who may not publish with that UserId.
func (s *site) putFromAnotherUser() *ops.Operator {
	uri, err := amqp.ParseURI(s.url)
	require.NoError(s, err)
	s.publish(s.ladder.Level(0), "1."+boundDestination, amqp.Publishing{
		UserId: uri.Username, Headers: amqp.Table{ladder.HeaderNotBefore: time.Now().Add(30 * time.Minute).UnixMilli()},
	})
	return s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(s.user(ops.OperatorPermissions(s.ladder))) })
}

// putDue publishes a message that is due by its header, but takes the levels of a delay.
func (s *site) putDue(id, destination string, delay time.Duration, headers amqp.Table) {
	s.Helper()
	route, err := s.ladder.Route(delay, destination)
	require.NoError(s, err)
	headers[ladder.HeaderNotBefore] = time.Now().UnixMilli()
	s.publish(route.Exchange, route.Key, amqp.Publishing{MessageId: id, Headers: headers})
}

// putReady puts a ready message into a holding queue. Its header says that it is due after dueIn.
func (s *site) putReady(id string, dueIn, expiration time.Duration) {
	s.Helper()
	s.putReadyWithKey(s.heldKeys(boundDestination)[0], id, dueIn, expiration)
}

// heldKeys returns the routing key that publishers give a held message, and the key of zeros, which
// a stored message can have.
func (s *site) heldKeys(destination string) []string {
	return []string{string(s.ladder.AppendKey(nil, 1, destination)), string(s.ladder.AppendKey(nil, 0, destination))}
}

// putReadyWithKey is like putReady, for any routing key.
func (s *site) putReadyWithKey(key, id string, dueIn, expiration time.Duration) {
	s.Helper()
	s.publish(s.ladder.HoldingQueue(boundDestination), key, amqp.Publishing{
		MessageId: id, Expiration: strconv.FormatInt(expiration.Milliseconds(), 10),
		Headers: amqp.Table{ladder.HeaderNotBefore: time.Now().Add(dueIn).UnixMilli()},
	})
}

func everything(ops.Delayed) bool { return true }

// scanDelayed returns the waiting messages by their IDs, and checks that each was seen once.
func (s *site) scanDelayed() map[string]ops.Delayed {
	s.Helper()
	seen := map[string]ops.Delayed{}
	result, err := s.operator.ScanDelayed(fixture.Unhurried(s), ops.ScanConfig{}, func(m ops.Delayed) { seen[m.MessageID] = m })
	require.NoError(s, err)
	require.Len(s, seen, result.Done+result.Kept)
	return seen
}

// does returns a function which checks that an operation has handled n messages without an error.
func (s *site) does(n int) func(ops.Result, error) {
	return func(result ops.Result, err error) {
		s.Helper()
		require.NoError(s, errors.Join(append(result.Errors, err)...))
		require.Equal(s, n, result.Done)
	}
}

// moverVariable makes this test's program the process that moves messages, and configures it.
const moverVariable = "LADDER_TEST_MOVER"

// A mover is the configuration of such a process. Without To, it realigns.
type mover struct {
	FromURL, ToURL, ManagementURL string
	From, To                      ladder.Config
}

// moveAndExit is that process.
func moveAndExit(text string) error {
	var m mover
	if err := json.Unmarshal([]byte(text), &m); err != nil {
		return err
	}
	operator := func(config ladder.Config, url string) (*ops.Operator, error) {
		l, err := ladder.New(config)
		if err != nil {
			return nil, err
		}
		return ops.New(ops.Config{Ladder: l, Connection: fixture.ConnectionTo(url), ManagementURL: m.ManagementURL})
	}
	from, err := operator(m.From, m.FromURL)
	if err != nil {
		return err
	}
	progress := func(ops.Result) { fmt.Print(".") }
	if m.ToURL == "" {
		_, err = from.Realign(context.Background(), progress)
		return err
	}
	to, err := operator(m.To, m.ToURL)
	if err != nil {
		return err
	}
	_, err = hasty(from).Move(context.Background(), to, progress)
	return err
}

// run runs such a process to its end, or kills it after some batches. It reports whether it was
// killed.
func (m mover) run(t *testing.T, batches int) bool {
	t.Helper()
	text, err := json.Marshal(m)
	require.NoError(t, err)
	process := exec.CommandContext(testwait.Context(t), os.Args[0])
	process.Env = append(os.Environ(), moverVariable+"="+string(text))
	process.Stderr = os.Stderr
	progress, err := process.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, process.Start())
	if batches == 0 {
		_, err = io.Copy(io.Discard, progress)
		require.NoError(t, err)
		require.NoError(t, process.Wait())
		return false
	}
	// After it has moved everything, there is nothing to read.
	_, _ = io.ReadFull(progress, make([]byte, batches))
	time.Sleep(rand.N(20 * time.Millisecond)) // somewhere in a batch
	_ = process.Process.Kill()
	return process.Wait() != nil
}
