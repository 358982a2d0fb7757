package operating_test

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestACompletedExportRestoresAllExchanges(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1})
	const unusual = "a queue with spaces"
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t),
		ops.ConsumerObjects{Queue: unusual, Destinations: []string{"mail"}}, ops.ConsumerObjects{Queue: "deleted", Destinations: []string{"mail"}}))
	names := entry.Of(s.ladder.String(), unusual)
	for _, mark := range []entry.Mark{names.Isolated(), names.Paused(), names.PauseHint(), entry.AllIsolated(names.Ladder)} {
		s.mark(mark)
	}
	s.do(func(ch *amqp.Channel) error {
		for _, config := range foreign {
			config.Name = map[ladder.QueueType]string{ladder.Classic: "prefix"}[config.QueueType]
			require.NoError(t, fixture.MustLadder(t, config).DeclareParking(fixture.Unhurried(t), ch))
		}
		_, err := ch.QueueDelete("deleted", false, false, false)
		return err
	})
	ch, echo := fixture.ChannelOn(t, s.conn), s.ladder.String()+".echo"
	require.NoError(t, ch.ExchangeDeclare(echo, "direct", true, false, false, false, amqp.Table{"alternate-exchange": echo + ".lost"}))
	for queue, exchange := range map[string]string{echo + "-" + rand.Text(): echo, "": s.ladder.DeliveryExchange()} {
		exclusive, err := ch.QueueDeclare(queue, false, true, true, false, nil)
		require.NoError(t, err)
		require.NoError(t, ch.QueueBind(exclusive.Name, "key", exchange, false, nil))
	}
	s.durableQueue("pod", shortLived())
	require.NoError(t, s.operator.Bind(fixture.Unhurried(t), "pod", "news"))
	call := func(method, kind, vhost, query string, body []byte) []byte {
		address := strings.TrimSuffix(s.broker.ManagementURL(), "/") + "/api/" + kind + "/" + url.PathEscape(vhost) + query
		request, err := http.NewRequestWithContext(fixture.Unhurried(t), method, address, bytes.NewReader(body))
		require.NoError(t, err)
		request.Header.Set("Content-Type", "application/json")
		request.Close = true
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		answer, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Less(t, response.StatusCode, 300, "%s", answer)
		return answer
	}
	exchanges := func(vhost string) (all []any) {
		require.NoError(t, json.Unmarshal(call(http.MethodGet, "exchanges", vhost, "?columns=name,type,durable,auto_delete,internal,arguments", nil), &all))
		return all
	}

	completed, err := ops.CompleteDefinitions(call(http.MethodGet, "definitions", s.vhost, "", nil))
	require.NoError(t, err)
	assert.Empty(t, completed.Missing)
	restored, err := amqp.ParseURI(s.broker.VHost(t))
	require.NoError(t, err)
	call(http.MethodPost, "definitions", restored.Vhost, "", completed.Definitions)
	assert.ElementsMatch(t, exchanges(s.vhost), exchanges(restored.Vhost))

	// The routes of exclusive queues are not restored, because the export lacks those queues.
	for _, name := range []string{"", "browser", "a browser"} {
		exclusive, err := ch.QueueDeclare(name, false, true, true, false, nil)
		require.NoError(t, err)
		require.NoError(t, s.ladder.BindTemporary(fixture.Unhurried(t), ch, exclusive.Name, "news"))
	}
	// A restored pause for a time still ends with its timer.
	require.NoError(t, s.operator.PauseFor(fixture.Unhurried(t), boundQueue, time.Hour))
	completed, err = ops.CompleteDefinitions(call(http.MethodGet, "definitions", s.vhost, "", nil))
	require.NoError(t, err)
	assert.Empty(t, completed.Missing)
	call(http.MethodPost, "definitions", restored.Vhost, "", completed.Definitions)
	var routes []struct{ Destination string }
	require.NoError(t, json.Unmarshal(call(http.MethodGet, "exchanges", restored.Vhost, "/"+s.ladder.DeliveryExchange()+"/bindings/source", nil), &routes))
	assert.Equal(t, 1, strings.Count(fmt.Sprint(routes), entry.SharedInfix), "only the queue pod is restored: %v", routes)
	assert.Contains(t, fmt.Sprint(routes), names.Splitter())
	timed := entry.Of(s.ladder.String(), boundQueue)
	require.Contains(t, fmt.Sprint(exchanges(restored.Vhost)), timed.Paused())
	call(http.MethodDelete, "queues", restored.Vhost, "/"+timed.PauseTimer(), nil)
	assert.NotContains(t, fmt.Sprint(exchanges(restored.Vhost)), timed.Paused())
}
