package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// A changingService has publishers and consumers in one virtual host. Each message's body names its
// destination, and each message fails once, so that retries keep falling due too.
type changingService struct {
	*testing.T
	*attemptLog
	ladder    *ladder.Ladder
	address   string
	flags     []string
	publisher *ladder.Publisher
}

// An attemptLog has the numbers of the expected and of the handled attempts, by message body.
type attemptLog struct {
	mu        sync.Mutex
	want, got map[string][]int
	serial    atomic.Int64
}

// The numbers of levels: most tests need only short delays, but retryMuchLater needs minutes.
const shortLadder, longLadder = 5, 12

func newChangingService(t *testing.T, levels int) *changingService {
	t.Helper()
	s := &changingService{T: t, attemptLog: &attemptLog{want: map[string][]int{}, got: map[string][]int{}}}
	s.flags, s.address = at(t)
	s.flags = append(s.flags, fmt.Sprint("--levels=", levels))
	brokertest.UseLevels(t, s.address)
	var err error
	s.ladder, err = ladder.New(ladder.Config{Levels: levels, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	s.do("declare")
	s.publisher, err = ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.connection()})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.publisher.Close(context.Background())) })
	return s
}

func (s *changingService) connection() *ladder.Connection {
	return brokertest.Steered(&ladder.Connection{URLs: []string{s.address}, SetupTimeout: limit, Logger: slog.New(slog.DiscardHandler)})
}

func (s *changingService) do(arguments ...string) ran {
	s.Helper()
	r := command(s.T, slices.Concat(s.flags, arguments)...)
	require.Equal(s, exitOK, r.code, "%v: %s%s", arguments, r.out, r.err)
	s.Log(arguments, r.out)
	return r
}

// recipe returns the blocks of commands under a heading of the guide.
func (s *changingService) recipe(heading string) []string {
	s.Helper()
	return s.recipeIn("changes.md", heading)
}

func (s *changingService) recipeIn(file, heading string) []string {
	s.Helper()
	guide, err := os.ReadFile("../../docs/" + file)
	require.NoError(s, err)
	_, section, found := strings.Cut(string(guide), "# "+heading+"\n")
	require.True(s, found, heading)
	section, _, _ = strings.Cut(section, "\n#")
	return regexp.MustCompile(`(?m)(^ {4,}ladder .*\n)+`).FindAllString(section, -1)
}

// follow runs a block of commands, and returns the output of the last one.
func (s *changingService) follow(block string, flags ...string) (out string) {
	s.Helper()
	for line := range strings.Lines(block) {
		line, _, _ = strings.Cut(line, "# ")
		words := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(line, -1)[1:]
		for i := range words {
			words[i] = strings.Trim(words[i], "'")
		}
		if regexp.MustCompile(` (end|cancel|scan|stop|drop|move|replay)\s`).MatchString(line) {
			words = append(words, "--yes")
		}
		out = s.do(append(words, flags...)...).out
	}
	return out
}

// start calls run in the background, until the test calls stop or ends.
func (s *changingService) start(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s, run(ctx)) })
	stop = func() { cancel(); running.Wait() }
	s.Cleanup(stop)
	return stop
}

// replica starts a consumer with handlers for its destinations, and for the unlisted ones.
func (s *changingService) replica(config ladder.ConsumerConfig, unlisted ...string) (stop func()) {
	s.Helper()
	mux := ladder.Mux{}
	for _, destination := range slices.Concat(config.Destinations, unlisted) {
		mux[destination] = s.handle
	}
	config.Connection, config.Concurrency = s.connection(), 8
	if config.Retry == nil {
		config.Retry = ladder.FixedSteps{300 * time.Millisecond}
	}
	consumer, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(s, err)
	stop = s.start(func(ctx context.Context) error { return consumer.Run(ctx, mux.Handle) })
	select {
	case <-consumer.Ready():
	case <-time.After(limit):
		s.Fatal("the consumer is not ready")
	}
	return stop
}

// deploy replaces a replica as a rollout does.
func (s *changingService) deploy(stopOld func(), config ladder.ConsumerConfig, unlisted ...string) (stop func()) {
	s.Helper()
	defer stopOld()
	return s.replica(config, unlisted...)
}

func mailerOf(destinations ...string) ladder.ConsumerConfig {
	return ladder.ConsumerConfig{Queue: "mailer", Destinations: destinations}
}

func (s *changingService) handle(_ context.Context, d *ladder.Delivery) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	body := string(d.Body)
	assert.Equal(s, strings.Fields(body)[0], d.Destination)
	assert.Greater(s, d.Lateness, -50*time.Millisecond, brokertest.LostOrEarly)
	s.got[body] = append(s.got[body], d.Attempt)
	switch {
	case len(s.got[body]) > 1:
		return nil
	case strings.Contains(body, "broken"):
		return ladder.Permanent(errors.New("no such mailbox"))
	case strings.Contains(body, "patient"):
		return ladder.RetryAfter(6 * time.Minute)
	}
	return errors.New("the mailbox is busy")
}

// expect returns the body for a new message that must have these attempts.
func (s *changingService) expect(prefix string, attempts ...int) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	body := fmt.Sprint(prefix, " ", s.serial.Add(1))
	s.want[body] = attempts
	return []byte(body)
}

// publish keeps sending messages, with and without a delay.
func (s *changingService) publish(destination string) (stop func()) {
	return s.start(func(ctx context.Context) (err error) {
		for i, tick := 0, time.Tick(50*time.Millisecond); err == nil && ctx.Err() == nil; i++ {
			delay := time.Duration(i%3) * 400 * time.Millisecond
			err = s.publisher.PublishDelayed(context.WithoutCancel(ctx), destination, delay, amqp.Publishing{Body: s.expect(destination, 1, 2)})
			<-tick
		}
		return err
	})
}

// failOne puts a message into mailer.failed.
func (s *changingService) failOne(attempts ...int) {
	s.Helper()
	require.NoError(s, s.publisher.Publish(s.Context(), "reminder", amqp.Publishing{Body: s.expect("reminder broken", attempts...)}))
	s.awaitLength("mailer.failed", 1)
}

// retryMuchLater makes a retry wait until the test calls hurry. It stands for one that waits for days.
func (s *changingService) retryMuchLater() {
	s.Helper()
	require.NoError(s, s.publisher.Publish(s.Context(), "reminder", amqp.Publishing{Body: s.expect("reminder patient", 1, 1)}))
	s.awaitLength(fmt.Sprintf("%s.level-%d", s.ladder, longLadder-1), 1)
}

// hurry requires that the retry of retryMuchLater still waits for a queue, and makes it due.
func (s *changingService) hurry(queue string) {
	s.Helper()
	s.do("delayed", "stop", "--queue", queue, "--search=patient", "--note=test", "--yes")
	require.Contains(s, s.do("stopped", "replay", "--now").out, "replayed 1, kept 0")
}

// awaitTraffic waits until the consumers have seen some more messages.
func (s *changingService) awaitTraffic() {
	s.Helper()
	seen := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.got)
	}
	before := seen()
	eventually(s.T, func() bool { return seen() >= before+8 })
}

// awaitCalls waits until the handler has been called at least so often for each of the bodies.
func (s *changingService) awaitCalls(bodies []string, least int) {
	s.Helper()
	eventually(s.T, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !slices.ContainsFunc(bodies, func(body string) bool { return len(s.got[body]) < least })
	})
}

func (s *changingService) length(ch *amqp.Channel, queue string) int {
	s.Helper()
	q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(s, err)
	return q.Messages
}

func (s *changingService) awaitLength(queue string, least int) {
	s.Helper()
	ch := channel(s.T, s.address)
	eventually(s.T, func() bool { return s.length(ch, queue) >= least })
}

// awaitAll requires that each attempt of each message is handled once. A replay misses a message
// that is still on its way to the parking queue, which a test is quick enough to meet. So awaitAll
// repeats the given commands while messages are parked.
func (s *changingService) awaitAll(replays ...string) {
	s.Helper()
	ch := channel(s.T, s.address)
	testwait.Poll(testwait.Limit, func() bool {
		if s.length(ch, s.ladder.ParkingQueue()) > 0 {
			s.follow(strings.Join(replays, ""))
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		return maps.EqualFunc(s.want, s.got, func(want, got []int) bool { return len(got) >= len(want) })
	})
	assert.Zero(s, s.length(ch, s.ladder.ParkingQueue()))
	s.mu.Lock()
	defer s.mu.Unlock()
	require.Equal(s, s.want, s.got, brokertest.LostOrEarly)
}

// withTimers starts a relay, and stores a schedule and some timers that are soon due.
func (s *changingService) withTimers() *timerFixture {
	s.Helper()
	db := newTimerFixture(s.T)
	s.flags = append(s.flags, "--database", db.url, "--schema", db.schema)
	_, err := db.timers.Repeat(s.Context(), db.pool, timer.Recurring{Destination: "reminder", Key: "weekly", Cron: "0 0 29 2 *"})
	require.NoError(s, err)
	for i := range 10 {
		_, err = db.timers.Schedule(s.Context(), db.pool, timer.Timer{
			Destination: "reminder", Key: fmt.Sprint("trial:", i), Delay: time.Duration(i) * 200 * time.Millisecond, Body: s.expect("reminder", 1, 2),
		})
		require.NoError(s, err)
	}
	relay, err := db.timers.NewRelay(db.pool, s.publisher, timer.RelayConfig{})
	require.NoError(s, err)
	s.start(relay.Run)
	return db
}

// removeReminder follows steps 2 and 3 of "Remove a destination". The destination "notice" stays.
func (s *changingService) removeReminder(stop func()) {
	s.Helper()
	eventually(s.T, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !slices.ContainsFunc(slices.Collect(maps.Keys(s.want)), func(body string) bool {
			return strings.HasPrefix(body, "reminder") && s.got[body] == nil
		})
	})
	s.deploy(stop, mailerOf("notice"), "reminder")
	s.follow(s.recipe("Remove a destination")[1])
	s.awaitTraffic()
	assert.Contains(s, command(s.T, append(s.flags, "verify", "--destinations=reminder")...).out, "destination-unbound")
	eventually(s.T, func() bool { return !strings.Contains(s.do("timers", "list").out, "reminder") })
}

// emptyAndDelete follows "Empty and delete a queue", once the active consumers have stopped. It
// lets the given number of messages be parked before it deletes the queue.
func (s *changingService) emptyAndDelete(parked int) {
	s.Helper()
	config := ladder.ConsumerConfig{Queue: "mailer", Passive: true}
	stop := s.replica(config, "reminder")
	s.follow(s.recipe("Empty and delete a queue")[0])
	s.awaitLength(s.ladder.ParkingQueue(), parked)
	ch := channel(s.T, s.address)
	for {
		eventually(s.T, func() bool { return s.length(ch, s.ladder.EntryQueue("mailer"))+s.length(ch, "mailer") == 0 })
		stop()
		if s.length(ch, "mailer") == 0 {
			break
		}
		stop = s.replica(config, "reminder") // the consumer has returned messages that it had not begun
	}
	lost, err := ch.QueueDelete("mailer", false, false, false)
	require.NoError(s, err)
	require.Zero(s, lost, brokertest.LostOrEarly)
}

// busyClassicQueue leaves mailer with a backlog, a failed message, and retries that outlast a change.
func (s *changingService) busyClassicQueue() (stopPublisher func()) {
	s.Helper()
	config := mailerOf("reminder")
	config.QueueArguments, config.Retry = map[string]any{"x-queue-type": "classic"}, ladder.FixedSteps{2 * time.Second}
	stop := s.replica(config)
	s.failOne(1, 1)
	s.retryMuchLater()
	stopPublisher = s.publish("reminder")
	s.awaitTraffic()
	stop()
	s.awaitLength("mailer", 5)
	return stopPublisher
}
