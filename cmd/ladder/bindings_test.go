package main

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
)

// mailerBindings need the exchange "shop.events", and declare two others.
var mailerBindings = []string{
	`--binding=mailer={"exchange":"shop.events","key":"order.#"}`,
	`--binding=mailer={"exchange":"shop.events"}`,
	`--binding=mailer= {"exchange":"amq.direct","key":"welcome"}`,
	`--binding=mailer={"exchange":"Shop:Jobs","key":"a,b;c:d={e} #*\\\"<\n\u0085ü"}`,
	`--binding=mailer={"exchange":"Shop:Jobs","kind":"direct"}`,
	`--binding=mailer={"exchange":"Shop:Jobs","kind":"direct"}`,
	`--binding=mailer={"exchange":"facts","kind":"headers","arguments":` +
		`{"x-match":"all","text":"7","id":9007199254740993,"paid":true,"rate":0.5,"whole":2.0}}`,
}

// exported returns the exchanges and bindings of an export, sorted. The ladder's are left out.
func (h eventsHost) exported() (objects []string) {
	h.t.Helper()
	var export struct{ Exchanges, Bindings []json.RawMessage }
	require.NoError(h.t, json.Unmarshal([]byte(h.callDefinitions(http.MethodGet, "")), &export))
	for _, object := range slices.Concat(export.Exchanges, export.Bindings) {
		if !strings.Contains(string(object), "ladder.") {
			objects = append(objects, strings.ReplaceAll(string(object), h.vhost, "VHOST"))
		}
	}
	return slices.Sorted(slices.Values(objects))
}

// reachesMailer publishes a message, and reports whether the queue "mailer" has got it.
func (h eventsHost) reachesMailer(exchange, key string, headers amqp.Table) bool {
	h.t.Helper()
	require.NoError(h.t, h.ch.Confirm(false))
	confirm, err := h.ch.PublishWithDeferredConfirm(exchange, key, false, false, amqp.Publishing{Headers: headers})
	require.NoError(h.t, err)
	require.True(h.t, confirm.Wait())
	_, found, err := h.ch.Get("mailer", true)
	require.NoError(h.t, err)
	return found
}

func TestDeclareAndAnImportMakeTheSameBindings(t *testing.T) {
	t.Parallel()
	declared, imported := newEventsHost(t), newEventsHost(t)
	r := declared.do("declare --consumer mailer", mailerBindings...)
	assert.Contains(t, r.out, `mailer is bound to exchange shop.events with the key "order.#"`+"\n")
	want := declared.exported()

	file := imported.do("definitions --vhost= --consumer mailer", mailerBindings...).out
	assert.NotContains(t, file, `"name": "shop.events"`)
	assert.Equal(t, 1, strings.Count(file, `"name": "Shop:Jobs"`))
	imported.callDefinitions(http.MethodPost, file)
	assert.Equal(t, want, imported.exported())

	for _, h := range []eventsHost{declared, imported} {
		h.do("declare --consumer mailer", mailerBindings...)
		h.do("declare --consumer mailer", mailerBindings[0])
		assert.Equal(t, want, h.exported(), "another run adds and removes nothing")

		assert.True(t, h.reachesMailer("shop.events", "order.placed", nil))
		assert.False(t, h.reachesMailer("shop.events", "user.added", nil))
		assert.True(t, h.reachesMailer("amq.direct", "welcome", nil))
		assert.True(t, h.reachesMailer("Shop:Jobs", "", nil))
		assert.True(t, h.reachesMailer("Shop:Jobs", "a,b;c:d={e} #*\\\"<\n\u0085ü", nil))
		headers := amqp.Table{"text": "7", "id": int64(9007199254740993), "paid": true, "rate": 0.5, "whole": 2.0}
		assert.True(t, h.reachesMailer("facts", "", headers))
		headers["text"] = 7
		assert.False(t, h.reachesMailer("facts", "", headers))
	}
}

func TestAnImportKeepsAnExistingExchange(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	const binding = `--binding=mailer={"exchange":"shop.events","kind":"direct","key":"order.*"}`
	h.callDefinitions(http.MethodPost, h.do("definitions --vhost= --consumer mailer", binding).out)
	assert.True(t, h.reachesMailer("shop.events", "order.placed", nil), "it is still a topic exchange")
}

func TestDeclareConnectsTheExchangeOfABinding(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	h.do("declare --consumer mailer --exchange jobs", `--binding=mailer={"exchange":"jobs","kind":"fanout"}`)
	assert.True(t, h.reachesMailer("jobs", "", nil))
}

func TestOneConsumerNamesTheKindForAll(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	const line = "declare --consumer mailer --consumer audit"
	const fanout = `--binding=audit={"exchange":"jobs","kind":"fanout"}`
	r := h.run(line, `--binding=mailer={"exchange":"jobs","kind":"topic"}`, fanout)
	assert.Contains(t, unwrapped(r.err), `kind "topic": another binding names the kind "fanout"`)

	h.do(line, `--binding=mailer={"exchange":"jobs"}`, fanout)
	assert.True(t, h.reachesMailer("jobs", "", nil))
}

func TestDeclareNeedsConfigurePermissionOnlyForAMissingExchange(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	reader := h.as("permissions operator --queue mailer", `--binding=mailer={"exchange":"jobs"}`, mailerBindings[0])
	r := reader.run("declare --consumer mailer", `--binding=mailer={"exchange":"jobs","kind":"fanout"}`)
	assert.Equal(t, exitFailed, r.code)
	assert.Contains(t, unwrapped(r.err), "the user needs configure permission for that exchange")

	reader.do("declare --consumer mailer", `--binding=mailer={"exchange":"shop.events","kind":"topic","key":"#"}`)
	assert.True(t, h.reachesMailer("shop.events", "order.placed", nil))
}

func TestDeclareChangesNothingIfAnExchangeIsMissingOrDiffers(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	before := h.objects()
	r := h.run("declare --consumer mailer",
		`--binding=mailer={"exchange":"jobs","kind":"fanout"}`, `--binding=mailer={"exchange":"typo"}`)
	assert.Equal(t, exitFailed, r.code)
	assert.Regexp(t, `exchange typo; check the name, or declare that exchange first, or name its kind`, unwrapped(r.err))

	r = h.run("declare --consumer mailer",
		`--binding=mailer={"exchange":"jobs","kind":"fanout"}`, `--binding=mailer={"exchange":"shop.events","kind":"direct"}`)
	assert.Equal(t, exitUsage, r.code)
	assert.Contains(t, unwrapped(r.err), `exchange shop.events has the type "topic", but a binding names the kind "direct"`)
	assert.Equal(t, before, h.objects())
}

func unwrapped(text string) string { return strings.Join(strings.Fields(text), " ") }

func TestDeclareBindsAnAutoDeleteExchangeOnlyWhereThatIsSafe(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	require.NoError(t, h.ch.ExchangeDeclare("brief", "topic", true, true, false, false, nil))
	for _, c := range []struct {
		binding string
		refusal string // on the versions that can break an exchange
	}{
		{`{"exchange":"brief"}`, "is auto-delete"},
		{`{"exchange":"brief","kind":"topic"}`, "is auto-delete"},
		{`{"exchange":"shop.events"}`, ""},
		{`{"exchange":"shop.events","kind":"topic"}`, ""},
		{`{"exchange":"amq.topic"}`, ""},
	} {
		before := h.exported()
		r := h.run("declare --consumer mailer --binding mailer="+c.binding, "--management-url=")
		if c.refusal == "" || !version.MayBreakExchanges(h.broker.Version()) {
			assert.Equal(t, exitOK, r.code, r.err)
			continue
		}
		assert.Equal(t, exitUsage, r.code, c.binding)
		assert.Contains(t, unwrapped(r.err), c.refusal)
		assert.Equal(t, before, h.exported())
	}
}

func TestPermissionsForBindings(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	h.addExchange("shop.events2")
	h.do("declare --consumer mailer")
	consumer := h.as("permissions consumer --queue mailer", mailerBindings...)

	ch := channel(t, consumer.url)
	require.NoError(t, ch.ExchangeDeclarePassive("shop.events", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("mailer", "order.#", "shop.events", false, nil))
	require.ErrorContains(t, ch.ExchangeDeclarePassive("facts", "headers", true, false, false, false, nil), "NOT_FOUND")
	ch = channel(t, consumer.url)
	require.NoError(t, ch.ExchangeDeclare("facts", "headers", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("mailer", "", "facts", false, amqp.Table{"paid": true}))

	for what, err := range map[string]error{
		"delete without a kind": channel(t, consumer.url).ExchangeDelete("shop.events", false, false),
		"another exchange":      channel(t, consumer.url).QueueBind("mailer", "#", "shop.events2", false, nil),
		"another queue":         channel(t, consumer.url).QueueBind("subscriber", "#", "shop.events", false, nil),
		"write":                 channel(t, consumer.url).ExchangeBind("facts", "#", "shop.events", false, nil),
	} {
		assert.ErrorContains(t, err, "ACCESS_REFUSED", what)
	}

	// A topic permission must allow the binding key for reading.
	require.NoError(t, h.broker.PermitTopics(t.Context(), consumer.user, h.vhost, "shop.events", "^$", `^order\.#$`))
	assert.NoError(t, channel(t, consumer.url).QueueBind("mailer", "order.#", "shop.events", false, nil))
	assert.ErrorContains(t, channel(t, consumer.url).QueueBind("mailer", "#", "shop.events", false, nil), "ACCESS_REFUSED")

	h.as("permissions operator --queue mailer", mailerBindings...).do("declare --consumer mailer", mailerBindings...)
}

func TestAConsumerStartsWithThePermissionsThatItSuggests(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	l, err := ladder.New(ladder.Config{Levels: 2, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	// run returns nil once the consumer is ready.
	run := func(url string) error {
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: &ladder.Connection{URLs: []string{url}},
			Queue:      "mailer",
			Bindings:   []ladder.ExchangeBinding{{Exchange: "shop.events", Key: "order.#"}, {Exchange: "jobs"}, {Exchange: "jobs", Kind: "direct"}},
		})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(testwait.Context(t))
		defer cancel()
		go func() {
			if await.Signal(ctx, c.Ready()) {
				cancel()
			}
		}()
		err = c.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil })
		require.NotErrorIs(t, ctx.Err(), context.DeadlineExceeded)
		return err
	}
	for _, tooFew := range []string{"permissions publisher", "permissions consumer --queue mailer"} {
		err := run(h.as(tooFew).url)
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		suggested := h.suggestion(ran{err: err.Error()})
		assert.NoError(t, run(h.as("", suggested...).url), suggested)
	}
}

func TestAPassiveConsumerGetsNoPermissionsForBindings(t *testing.T) {
	t.Parallel()
	passive := []string{"permissions", "consumer", "--queue", "mailer", "--passive"}
	assert.Equal(t, command(t, passive...), command(t, slices.Concat(passive, mailerBindings)...))
}

func TestWrongBindings(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("k", 256)
	commands := [][]string{
		{"declare", "--consumer", "q", "--url", "amqp://" + silentAddress(t), "--timeout", "1s"},
		{"definitions", "--consumer", "q"},
		{"permissions", "consumer", "--queue", "q"},
		{"permissions", "consumer", "--queue", "q", "--passive"},
	}
	for binding, want := range map[string]string{
		`q=events`:                             "`q=events`: must have the form",
		`other={"exchange":"e"}`:               `queue "other" must also be named in --`,
		`q={exchange:e}`:                       `must have the form`,
		`q={"exchange":"e","routing_key":"k"}`: `"routing_key"`,
		`q={"exchange":"e","key":1}`:           `must have the form`,
		`q={"exchange":"e"} {}`:                `must have the form`,
		`q={}`:                                 `exchange "": must name an exchange, because RabbitMQ allows no binding to the default exchange`,
		`q={"exchange":"amq.default"}`:         `default exchange`,
		`q={"exchange":"a\nb"}`:                `control characters`,
		`q={"exchange":"` + long + `"}`:        `1 to 255 bytes`,

		`q={"exchange":"ladder.25x1s.delivery"}`:    `must not belong to a ladder`,
		`q={"exchange":"~ladder.25x1s.anything"}`:   `must not belong to a ladder`,
		`q={"exchange":"e","kind":"Topic"}`:         `kind "Topic": must be "topic", "direct", "fanout" or "headers"`,
		`q={"exchange":"e","kind":"x-random"}`:      `for a plugin's type, omit the kind`,
		`q={"exchange":"amq.topic","kind":"topic"}`: `kind "topic": must be omitted`,
		`q={"exchange":"first","kind":"fanout"}`:    `kind "fanout": another binding names the kind "topic"`,
		`q={"exchange":"e","key":"` + long + `"}`:   `at most 255 bytes`,

		`q={"exchange":"e","arguments":{"a":[1]}}`:                 `argument "a": must be a string, a number or a boolean`,
		`q={"exchange":"e","arguments":{"a":null}}`:                `argument "a": must be a string, a number or a boolean`,
		`q={"exchange":"e","arguments":{"a":9223372036854775808}}`: `argument "a": 9223372036854775808 must fit into 64 bits`,
		`q={"exchange":"e","arguments":{"x-match":"some"}}`:        `"x-match": is some: must be "all", "any"`,
		`q={"exchange":"e","arguments":{"` + long + `":1}}`:        `AMQP allows 255`,
	} {
		for _, line := range commands {
			r := command(t, slices.Concat(line, []string{"--binding", `q={"exchange":"first","kind":"topic"}`, "--binding", binding})...)
			assert.Equal(t, exitUsage, r.code, "%v %s", line, binding)
			assert.Contains(t, unwrapped(r.err), want, line)
			assert.Empty(t, r.out)
		}
	}
	for _, line := range []string{"permissions publisher --queue q", "permissions reader --queue q", "definitions --complete -"} {
		r := command(t, append(strings.Fields(line), `--binding=q={"exchange":"e"}`)...)
		assert.Equal(t, exitUsage, r.code, line)
		assert.Regexp(t, "--binding|other flags", unwrapped(r.err))
	}
}
