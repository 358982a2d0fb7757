package ladderui_test

import (
	"net/http"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// Without the management API, the page shows only the parked messages of a classic ladder.
func TestReplayWithoutTheManagementAPI(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	l := fixture.MustLadder(t, ladder.Config{Name: "classic", Unit: time.Minute, Levels: 1, QueueType: ladder.Classic})
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	require.NoError(t, publisher.PublishBatch(testwait.Context(t), []ladder.Message{{Destination: "nobody"}}))
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 1)
	replay := func(allowUnseenPolicies bool) string {
		operator, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(s.url), AllowUnseenPolicies: allowUnseenPolicies})
		require.NoError(t, err)
		t.Cleanup(operator.Close)
		s.serve(operator, nil)
		list := "messages?queue=" + l.ParkingQueue()
		page := s.get(list)
		key := regexp.MustCompile(`name="id" value="(.+?)"`).FindStringSubmatch(page)
		require.NotNil(t, key, page)
		_, page = s.ask(http.MethodPost, list, doing("replay "+key[1]))
		return page
	}
	contains(t, replay(false), "LADDER_MANAGEMENT_URL", "AllowUnseenPolicies")
	contains(t, replay(true), "1 message replayed.")
}
