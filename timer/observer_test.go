package timer_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// A panickingObserver observes a relay and its publisher, and panics whenever a timer is involved.
type panickingObserver struct{ ladder.NopObserver }

func (panickingObserver) Publishing(context.Context, ladder.OutgoingMessage) context.Context {
	panic("in Publishing")
}
func (panickingObserver) Published(context.Context, ladder.PublishEvent) { panic("in Published") }
func (panickingObserver) TimerSent(string, time.Duration)                { panic("in TimerSent") }
func (panickingObserver) TimerFailed(string, error)                      { panic("in TimerFailed") }
func (panickingObserver) TimersWaiting(int64, time.Duration)             { panic("in TimersWaiting") }

func (panickingObserver) TimersStopped(int64, int64) { panic("in TimersStopped") }
func (panickingObserver) RunsSkipped(string)         { panic("in RunsSkipped") }

// A panickingLog panics after it has stored a line.
type panickingLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *panickingLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.Write(line)
	panic("in the logger")
}

func (l *panickingLog) contains(part string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), part)
}

func TestRelaySurvivesItsObserversAndItsLogger(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:30Z")
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	log := new(panickingLog)
	logger := slog.New(slog.NewTextHandler(log, nil))
	publisher, err := ladder.NewPublisher(newLadder(t), ladder.PublisherConfig{
		Connection:      &ladder.Connection{URLs: []string{url}, Logger: logger, Observer: panickingObserver{}},
		MaxMessageBytes: 10,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, publisher.Close(context.Background())) })
	s.repeat(timer.Recurring{Key: "skipped", Cron: "@hourly", SkipLate: time.Minute})
	s.schedule(timer.Timer{Destination: "mail", Body: []byte("too large to be sent")})
	sent := s.schedule(timer.Timer{Destination: "mail"})
	s.setClock("2021-06-01T10:10Z")

	s.relay(publisher, timer.RelayConfig{Logger: logger, Observer: panickingObserver{}})
	require.Equal(t, sent.MessageID, inbox.wait(t, 1)[0].MessageId)
	for _, method := range []string{"Publishing", "Published", "TimerSent", "TimerFailed", "TimersWaiting", "TimersStopped", "RunsSkipped"} {
		line := `msg="ladder: the Observer panicked" panic="in ` + method + `" stack="goroutine`
		require.Eventually(t, func() bool { return log.contains(line) }, testwait.Limit, 5*time.Millisecond, method)
	}
	require.Eventually(t, func() bool { return s.count("outbox") == 1 }, testwait.Limit, 5*time.Millisecond, "only the large timer stays")
}
