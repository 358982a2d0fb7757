package ladderui_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestParkedForAnExchange(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	l, ch := s.operator.Ladder(), s.channel()
	route, err := l.Route(0, entry.ExchangeAddress("amq.direct"))
	require.NoError(t, err)
	require.NoError(t, ch.Publish(route.Exchange, "", false, false, amqp.Publishing{Body: []byte("first"), Headers: amqp.Table{"CC": []any{route.Key}}}))
	s.until(func(r *ops.Report) bool { return *r.Parking.Ready == 1 })
	page := s.open("", false)
	page.sees("It was missing, or not connected to the ladder.")
	page.click(`//a[.="exchange amq.direct"]`)
	page.sees(`exchange amq.direct, key ""`)
	assert.Contains(t, s.get(s.messageLinks(l.ParkingQueue())[0]), "to the exchange <code>amq.direct</code>")
	page.click(page.details("first") + `//button[.="Replay"]`)
	page.sees("declare --exchange amq.direct")

	require.NoError(t, ch.QueueBind("mailer", "", "amq.direct", false, nil))
	fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: "amq.direct"})
	page.click(page.details("first") + `//button[.="Replay"]`)
	page.sees("1 message replayed.")
	s.arrives("first")
}
