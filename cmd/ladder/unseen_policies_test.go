package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/version"
)

// noAPI is for a user who has no management API, and accepts the risk.
const noAPI = "--management-url= --allow-unseen-policies"

// withOneFailed returns a ladder whose queue mailer has the failed message mail-1.
func withOneFailed(t *testing.T, flags ...string) findFixture {
	t.Helper()
	s := newFindFixture(t, flags...)
	s.fail("mailer.failed", "refused", 1, amqp.Publishing{MessageId: "mail-1"})
	fixture.WaitForCount(t, s.address, "mailer.failed", 1)
	return s
}

func assertAsksForTheAPI(t *testing.T, r ran, line string) {
	t.Helper()
	assert.Equal(t, exitUsage, r.code, line)
	assert.Regexp(t, `(?s)LADDER_MANAGEMENT_URL.*--allow-unseen-policies`, r.err, line)
}

func TestReplayAndVerifyNeedTheAPI(t *testing.T) {
	t.Parallel()
	s := withOneFailed(t)
	l := fixture.MustLadder(t, ladder.Config{Levels: 1, Unit: 100 * time.Millisecond, QueueType: ladder.Classic})
	fixture.FillStopped(t, l, s.address, 1)
	for _, line := range []string{
		"verify", "verify --no-warnings", "failed replay mailer", "failed replay mailer --dry-run", "parking replay", "stopped replay --now",
	} {
		assertAsksForTheAPI(t, s.try(line+" --management-url="), line)
	}
	assert.Equal(t, 1, fixture.MessageCount(t, s.address, "mailer.failed"))

	assert.Contains(t, s.do("verify "+noAPI).out, "NOT SEEN")
	file := fileForExchanges(t, `{"allow-unseen-policies": true}`)
	assert.Contains(t, s.do("failed replay mailer --management-url= --config "+file).out, "replayed 1")
}

func TestReadingNeedsTheAPIBefore43(t *testing.T) {
	t.Parallel()
	s := withOneFailed(t, "--queue-type=quorum", "--max-holding-delay=off") // only the API counts held messages
	isSafe := version.NackSkipsDeliveryLimit(brokertest.For(t).Broker.Version())
	s.do("declare --name other")
	for _, line := range []string{
		"failed list mailer", "failed show mailer mail-1", "failed drop mailer --search nothing --yes --note=x", "parking list", "move --to-name other --yes",
	} {
		r := s.try(line + " --management-url=")
		if isSafe {
			assert.Zero(t, r.code, line+r.err)
		} else {
			assertAsksForTheAPI(t, r, line)
		}
	}
	assert.Contains(t, s.do("failed list mailer "+noAPI).out, "mail-1")

	s.do("declare --name classic --queue-type classic")
	s.do("parking list --name classic --queue-type classic --management-url=") // has no delivery limit
}

func TestOnlyAListGoesOnWhileTheAPIIsDown(t *testing.T) {
	t.Parallel()
	s := withOneFailed(t)
	for _, code := range []int{http.StatusServiceUnavailable, http.StatusNotFound} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }))
		t.Cleanup(api.Close)
		down := " --management-url=http://user:password@" + api.Listener.Addr().String()
		assert.Contains(t, s.do("failed list mailer"+down).out, "mail-1")
		for _, line := range []string{"failed replay mailer", "parking replay"} {
			r := s.try(line + down)
			assert.NotZero(t, r.code, line)
			assert.Contains(t, r.err, "--allow-unseen-policies", line)
		}
		assert.Equal(t, exitNegative, s.try("verify --no-warnings"+down).code)
		s.do("verify --no-warnings --allow-unseen-policies" + down)
		assert.Contains(t, s.do("failed replay mailer --dry-run --allow-unseen-policies"+down).out, "1")
	}
	fixture.WaitForCount(t, s.address, "mailer.failed", 1)
}

func TestAWrongPasswordIsNoOutageOfTheAPI(t *testing.T) {
	t.Parallel()
	s := withOneFailed(t, "--queue-type=quorum")
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }))
	t.Cleanup(api.Close)
	list := "failed list mailer --management-url=http://user:password@" + api.Listener.Addr().String()
	r := s.try(list)
	if version.NackSkipsDeliveryLimit(brokertest.For(t).Broker.Version()) {
		assert.Contains(t, r.out, "mail-1")
	} else {
		assert.NotZero(t, r.code)
		assert.Regexp(t, `(?s)delivery limit.*401.*--allow-unseen-policies`, r.err)
	}
	assert.Contains(t, s.do(list+" --allow-unseen-policies").out, "mail-1")
}

func TestStatusWithoutTheAPIIsAProblem(t *testing.T) {
	t.Parallel()
	s := newFindFixture(t)
	r := s.try("status --management-url=")
	assert.Equal(t, exitNegative, r.code)
	assert.Regexp(t, `(?s)LADDER_MANAGEMENT_URL.*Total: 0 delayed`, r.out)
	var shown statusJSON
	require.NoError(t, json.Unmarshal([]byte(s.try("status -o json --management-url=").out), &shown))
	require.Len(t, shown.Problems, 1)
	assert.EqualValues(t, "management-missing", shown.Problems[0].Code)

	assert.Contains(t, strings.Join(strings.Fields(s.do("status "+noAPI).out), " "), "Not seen")
}
