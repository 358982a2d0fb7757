package ladderui_test

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

func TestFaultOverviewOfASilentBroker(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		amqp, api bool
		want      string
	}{
		"AMQP": {true, false, "the broker has not answered in time: not connected: amqp://"},
		"API":  {false, true, "management-unreachable"},
		"both": {true, true, "the management API has not answered either"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, nil)
			operator, err := ops.New(ops.Config{
				Ladder:        s.operator.Ladder(),
				Connection:    &ladder.Connection{URLs: []string{proxied(t, s.url, c.amqp)}},
				ManagementURL: proxied(t, brokertest.For(t).Broker.ManagementURL(), c.api),
			})
			require.NoError(t, err)
			t.Cleanup(operator.Close)
			s.serve(operator, nil)
			_, page := s.ask(http.MethodGet, "", nil)
			assert.Contains(t, page, c.want)
			assert.Contains(t, page, "this can take 15 seconds")
		})
	}
}

// A silent API uses up most of the page's time. Over a slow line, the rest is too short to count
// the queues, or to verify them.
func TestFaultSilentAPIIsNotBlamedOnADistantBroker(t *testing.T) {
	t.Parallel()
	for _, bytesPerSecond := range []int{400, 1200} {
		t.Run(fmt.Sprint(bytesPerSecond), func(t *testing.T) {
			t.Parallel()
			s := newSite(t, nil)
			l, err := ladder.New(ladder.Config{Name: "distant", QueueType: ladder.Classic})
			require.NoError(t, err)
			fixture.Declare(t, l, s.url)
			address, err := url.Parse(s.url)
			require.NoError(t, err)
			proxy, err := brokertest.NewFaultProxy(t.Context(), address.Host)
			require.NoError(t, err)
			t.Cleanup(func() { _ = proxy.Close() })
			proxy.Slow(brokertest.Upstream, bytesPerSecond)
			address.Host = proxy.Addr()
			config := ops.Config{
				Ladder: l, Connection: &ladder.Connection{URLs: []string{address.String()}},
				ManagementURL: proxied(t, brokertest.For(t).Broker.ManagementURL(), true),
			}
			blame := regexp.MustCompile(`not answered in time|not answer\b|stopped answering|no leader|is down`)
			var page string
			require.True(t, testwait.Poll(stepLimit, func() bool { // on a busy machine, the broker can really be too slow
				// An operator that has just found the API silent skips it, and then has enough time.
				operator, err := ops.New(config)
				require.NoError(t, err)
				t.Cleanup(operator.Close)
				s.serve(operator, nil)
				_, page = s.ask(http.MethodGet, "", nil)
				return !blame.MatchString(page)
			}), "the page blames the broker")
			assert.Contains(t, page, "management-unreachable")
			assert.Contains(t, page, "no time was left")
		})
	}
}

func TestSlowPagesSayWhatTheyWaitFor(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	operator, err := ops.New(ops.Config{Ladder: s.operator.Ladder(), Connection: &ladder.Connection{URLs: []string{proxied(t, s.url, true)}, DialTimeout: time.Hour}})
	require.NoError(t, err)
	t.Cleanup(operator.Close)
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	s.serve(operator, func(c *ladderui.Config) { c.Timers, c.Database = timers, silentDatabase{} })
	// The line breaks show that the style sheet has arrived.
	const counts = "Retrying\nunknown\nFailed\nunknown\nParked\nunknown\nTimers\nunknown\nSchedules\nunknown\nHistory\nFindings\nunknown\n"
	for path, want := range map[string]string{
		"failed": "Asking the broker.", "messages?queue=mailer.failed": "Reading the queue.", "timers": "Asking the database.",
		"explain": "The broker has not said yet where messages wait.",
	} {
		page := s.open("page.css", true)
		eval[string](page, fmt.Sprintf(`location.href = %q`, path)) // Navigate would wait for the end of the page
		var text string
		testwait.Poll(stepLimit, func() bool {
			text, _ = chromedp.Run(page.ctx, chromedp.Evaluate[string](`document.body.innerText`)) // it fails between two pages
			return strings.Contains(text, want) && strings.Contains(text, counts)
		})
		require.Contains(t, text, want)
		require.Contains(t, text, counts)
	}
}

// proxied returns the URL of a new proxy for the target.
func proxied(t *testing.T, target string, isSilent bool) string {
	t.Helper()
	u, err := url.Parse(target)
	require.NoError(t, err)
	proxy, err := brokertest.NewFaultProxy(t.Context(), u.Host)
	require.NoError(t, err)
	t.Cleanup(func() { _ = proxy.Close() })
	if isSilent {
		proxy.StallBoth()
	}
	u.Host = proxy.Addr()
	return u.String()
}
