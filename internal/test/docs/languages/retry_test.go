package languages

import (
	"regexp"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestPythonRetriesWithBackoff(t *testing.T) {
	t.Parallel()
	python := installedPython(t)
	python.driver = "retry.py"
	python.run = []string{python.run[0], "retry.py"}
	url := brokertest.VHost(t)
	l := newLadder(t, ladder.Config{Levels: 3})
	ch := fixture.Declare(t, l, url)
	commands := regexp.MustCompile(`(?m)^ {4}ladder bind (\S+) (\S+)$`).FindAllStringSubmatch(read(t, page), -1)
	require.Len(t, commands, 3)
	for _, command := range commands {
		fixture.DeclareBound(t, ch, l, command[1], command[2])
	}
	fixture.DeclareBound(t, ch, l, "audit", "invoice")
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, publisher.Publish(testwait.Context(t), "invoice", amqp.Publishing{MessageId: "m", Body: []byte("17")}))

	const attempts = "4"
	start := time.Now()
	python.publish(t, []call{{ladder: l, destination: attempts}}, url)
	assert.GreaterOrEqual(t, time.Since(start), (1+2+4)*time.Second, brokertest.LostOrEarly)

	fixture.WaitForCount(t, url, "billing.dead", 1)
	dead, _, err := ch.Get("billing.dead", true)
	require.NoError(t, err)
	assert.Equal(t, "m", dead.MessageId)
	assert.Equal(t, "17", string(dead.Body))
	fixture.WaitForCount(t, url, "billing", 0)
	assert.Equal(t, 1, fixture.MessagesIn(t, ch, "audit"), "another queue gets no retries")
}
