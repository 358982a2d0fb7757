package ladderui_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestDelayedBeginsWithWaitingAndStoppedMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	page := s.open("", true)
	page.click(`//div[@id="tiles"]//a[.="Delayed"]`)
	page.sees("No message waits.", "No message is stopped.", "ladder --unit 1m0s --levels 3 delayed stop reads")
	assert.Equal(t, []string{"Delayed", "Where messages wait now", "Explain a delay"},
		eval[[]string](page, `[...document.querySelectorAll("h1, h2")].map((heading) => heading.textContent)`))

	fixture.FillStopped(t, s.operator.Ladder(), s.url, 2)
	page.sees("ladder.3x1m has 2 stopped messages.", "ladder --unit 1m0s --levels 3 stopped list") // by the script
	page.until("No message is stopped.", false)
}

func TestDelayedWithoutACountOfStoppedMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	levelsOf := func(l *ladder.Ladder) string {
		unmanaged, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(s.url)})
		require.NoError(t, err)
		t.Cleanup(unmanaged.Close)
		s.serve(unmanaged, nil)
		_, text := s.ask(http.MethodGet, "waiting", nil)
		_, levels, found := strings.Cut(text, `id="levels"`)
		require.True(t, found)
		return plainly(levels)
	}
	contains(t, levelsOf(s.operator.Ladder()), "Stopped messages could not be counted", "ladder --unit 1m0s --levels 3 stopped list")

	celery := fixture.MustLadder(t, ladder.Config{Format: ladder.FormatCelery})
	assert.NotContains(t, strings.ToLower(levelsOf(celery)), "stop")
}

func TestDelayedWaitsForASlowBroker(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	address, err := url.Parse(s.url)
	require.NoError(t, err)
	proxy, err := brokertest.NewFaultProxy(t.Context(), address.Host)
	require.NoError(t, err)
	t.Cleanup(func() { _ = proxy.Close() })
	address.Host = proxy.Addr()

	var page string
	testwait.Poll(stepLimit, func() bool { // on a busy machine, the broker can really be too slow
		operator, err := ops.New(ops.Config{Ladder: s.operator.Ladder(), Connection: fixture.Patient(address.String())})
		require.NoError(t, err)
		t.Cleanup(operator.Close)
		s.serve(operator, nil)
		proxy.StallBoth()
		defer time.AfterFunc(2*time.Second, proxy.Pass).Stop()
		_, page = s.ask(http.MethodGet, "explain", nil)
		return strings.Contains(page, "No message waits.")
	})
	assert.Contains(t, page, "No message waits.")
}
