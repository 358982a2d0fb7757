package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// withCopies is the first release with the header ladder.copies, and with the identities that
// Deduplicate and FirstTime derive from that header.
const withCopies = "80aeb885"

// copyEffects has the destinations for originals in testdata/copying, with the effects that one
// original and its copies must have.
var copyEffects = map[string][]string{
	"forward-to-claims":  {"claims, round 1"},
	"forward-to-records": {"records, round 1"},
	"poll-claims":        {"poll-claims, round 0", "poll-claims, round 1", "poll-claims, round 2"},
	"poll-records":       {"poll-records, round 2"},
	"ship":               {"ship, round 0", "review, round 1"}, // FirstTime refuses a second review
}

// TestDataOfWaitingCopiesSurvivesDeployments replaces a release's consumers while their copies
// wait. For the last release, the test also rolls back, and upgrades again. Each message arrives a
// second time in the next step, so one version must match the identities that the other has stored.
func TestDataOfWaitingCopiesSurvivesDeployments(t *testing.T) {
	t.Parallel()
	for _, released := range releasesSince(t, withCopies) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			old := released.program(t, "copying")
			current := workingTree(t).program(t, "copying")
			c := newCopying(t, old)
			c.sendOriginals()
			c.step() // from the next step on, the release handles copies and stores their identities

			deployments := []string{current}
			if released.name == lastRelease(t).name {
				deployments = append(deployments, old, current)
			}
			for _, program := range deployments {
				c.sendOriginals()
				c.step()
				require.Positive(t, fixture.MessagesIn(t, c.channel, c.ladder.Level(0)), "waiting copies")
				c.replace(program)
			}
			c.finish()
		})
	}
}

// A copying runs versions of testdata/copying, and decides when the waiting messages are due.
type copying struct {
	t         *testing.T
	site      site
	ladder    *ladder.Ladder
	publisher *ladder.Publisher
	channel   *amqp.Channel
	services  []service // only the last one is running

	originals  int
	deliveries int
	duplicates []amqp.Delivery // for the next step
	want       []string
}

func newCopying(t *testing.T, program string) *copying {
	t.Helper()
	c := &copying{
		t:      t,
		site:   newSite(t),
		ladder: fixture.MustLadder(t, ladder.Config{Levels: 1, Unit: 20 * time.Minute}),
	}
	c.services = []service{c.site.startReady(t, program)}
	c.publisher = fixture.NewPublisher(t, c.ladder, ladder.PublisherConfig{Connection: fixture.Patient(c.site.url)})
	c.channel = fixture.OpenChannel(t, c.site.url)
	return c
}

// replace starts a program beside the running one, and then stops the one that was running.
func (c *copying) replace(program string) {
	c.t.Helper()
	leaving := c.services[len(c.services)-1]
	c.services = append(c.services, c.site.startReady(c.t, program))
	leaving.stop()
}

// sendOriginals lets a new message wait for each destination in copyEffects.
func (c *copying) sendOriginals() {
	c.t.Helper()
	for destination, effects := range copyEffects {
		c.originals++
		msg := amqp.Publishing{MessageId: fmt.Sprint("order-", c.originals)}
		require.NoError(c.t, c.publisher.PublishDelayed(testwait.Context(c.t), destination, c.ladder.Config().Unit, msg))
		for _, effect := range effects {
			c.want = append(c.want, fmt.Sprintf(`effect: "%s for %s"`, msg.MessageId, effect))
		}
	}
}

// step delivers the waiting messages, and once more those that were waiting at the step before. It
// returns when the handlers have sent their copies.
func (c *copying) step() {
	c.t.Helper()
	due := c.takeWaiting()
	for _, d := range slices.Concat(c.duplicates, due) {
		msg := amqp.Publishing{MessageId: d.MessageId, Headers: d.Headers, Body: d.Body}
		require.NoError(c.t, c.channel.Publish(c.ladder.DeliveryExchange(), d.RoutingKey, false, false, msg))
		c.deliveries++
	}
	c.duplicates = due
	testwait.Poll(testwait.Limit, func() bool { return len(c.lines("handled:")) >= c.deliveries })
	require.Empty(c.t, c.lines("error:"))
	require.GreaterOrEqual(c.t, len(c.lines("handled:")), c.deliveries, brokertest.LostOrEarly+"handlers lack messages")
}

func (c *copying) takeWaiting() (waiting []amqp.Delivery) {
	c.t.Helper()
	for {
		d, found, err := c.channel.Get(c.ladder.Level(0), true)
		require.NoError(c.t, err)
		if !found {
			return waiting
		}
		waiting = append(waiting, d)
	}
}

// finish delivers all remaining rounds, and checks that each effect has happened exactly once.
func (c *copying) finish() {
	c.t.Helper()
	for len(c.duplicates) > 0 {
		c.step()
	}
	require.NoError(c.t, difference(c.want, c.lines("effect:")))
}

// lines returns the lines of all versions that begin with a prefix.
func (c *copying) lines(prefix string) (found []string) {
	for _, running := range c.services {
		for _, line := range running.lines() {
			if strings.HasPrefix(line, prefix) {
				found = append(found, line)
			}
		}
	}
	return found
}
