package ladder

import (
	"cmp"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func bindingConfig(bindings ...ExchangeBinding) ConsumerConfig {
	return ConsumerConfig{
		Connection: &Connection{URLs: []string{"amqp://127.0.0.1:1"}},
		Queue:      "billing",
		Bindings:   bindings,
	}
}

func TestInvalidBindings(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	long := strings.Repeat("x", 256)
	withArgument := func(name string, value any) ExchangeBinding {
		return ExchangeBinding{Exchange: "shop", Arguments: map[string]any{name: value}}
	}
	for _, c := range []struct {
		binding ExchangeBinding
		says    string
	}{
		{ExchangeBinding{}, `binding to exchange "": must name an exchange`},
		{ExchangeBinding{Exchange: "amq.default"}, `"amq.default": must name an exchange`},
		{ExchangeBinding{Exchange: long}, "(256 bytes): must have 1 to 255 bytes"},
		{ExchangeBinding{Exchange: "shop\n"}, "must have no control characters"},
		{ExchangeBinding{Exchange: l.DeliveryExchange()}, "must not belong to a ladder"},
		{ExchangeBinding{Exchange: l.unroutable}, "must not belong to a ladder"},
		{ExchangeBinding{Exchange: "~" + l.prefix + ".any"}, "must not belong to a ladder"},
		{ExchangeBinding{Exchange: "other.10x1s.delivery"}, "must not belong to a ladder"},
		{ExchangeBinding{Exchange: "news", Kind: "Topic"}, `binding to exchange "news": kind "Topic": must be "topic", "direct"`},
		{ExchangeBinding{Exchange: "news", Kind: "x-consistent-hash"}, "for a plugin's type, omit the kind"},
		{ExchangeBinding{Exchange: "shop", Kind: "direct"}, `"shop": kind "direct": another binding names the kind "topic"`},
		{ExchangeBinding{Exchange: "amq.topic", Kind: "topic"}, `"amq.topic": kind "topic": must be omitted`},
		{ExchangeBinding{Exchange: "shop", Key: long}, "(256 bytes): must be valid UTF-8 of at most 255 bytes"},
		{withArgument("tags", []string{"a"}), `arguments "tags": "tags": type []string is not supported`},
		{withArgument("text", strings.Repeat("x", 4000)), "arguments of 4014 bytes: must have at most 3072"},
		{withArgument("x-match", "All"), `"x-match": is All: must be "all"`},
		{withArgument("x-match", []any{"all"}), `"x-match": is [all]`},
	} {
		_, err := NewConsumer(l, bindingConfig(ExchangeBinding{Exchange: "shop", Kind: "topic"}, c.binding))
		require.ErrorIs(t, err, ErrInvalidConfig, c.says)
		assert.ErrorContains(t, err, c.says)
	}

	passive := bindingConfig(ExchangeBinding{Exchange: "shop"})
	passive.Passive = true
	_, err = NewConsumer(l, passive)
	require.ErrorIs(t, err, ErrInvalidConfig)
	assert.ErrorContains(t, err, "Bindings")
}

func TestArgumentThatAHeadersExchangeIgnoresIsRefused(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	tenant := map[string]any{"x-tenant": "acme", "paid": true}
	matching := func(mode string) map[string]any { return map[string]any{"x-match": mode, "x-tenant": "acme"} }
	for name, c := range map[string]struct {
		bindings  []ExchangeBinding
		isRefused bool
	}{
		"headers":                   {[]ExchangeBinding{{Kind: "headers", Key: "any", Arguments: tenant}}, true},
		"kind of another binding":   {[]ExchangeBinding{{Key: "any", Arguments: tenant}, {Kind: "headers"}}, true},
		"no kind and no key":        {[]ExchangeBinding{{Arguments: tenant}}, true},
		"no kind, but x-match":      {[]ExchangeBinding{{Key: "any", Arguments: matching("any")}}, true},
		"RabbitMQ's own":            {[]ExchangeBinding{{Exchange: "amq.match", Key: "any", Arguments: tenant}}, true},
		"RabbitMQ's fanout":         {[]ExchangeBinding{{Exchange: "amq.fanout", Arguments: tenant}}, false},
		"all-with-x":                {[]ExchangeBinding{{Kind: "headers", Arguments: matching("all-with-x")}}, false},
		"any-with-x":                {[]ExchangeBinding{{Arguments: matching("any-with-x")}}, false},
		"another kind":              {[]ExchangeBinding{{Kind: "fanout", Arguments: tenant}}, false},
		"a plugin's routing by key": {[]ExchangeBinding{{Key: "10", Arguments: tenant}}, false},
		"a capital X":               {[]ExchangeBinding{{Kind: "headers", Arguments: map[string]any{"x-match": "all", "X-Tenant": "acme"}}}, false},
	} {
		for i := range c.bindings {
			c.bindings[i].Exchange = cmp.Or(c.bindings[i].Exchange, "shop")
		}
		_, err := NewConsumer(l, bindingConfig(c.bindings...))
		if !c.isRefused {
			assert.NoError(t, err, name)
			continue
		}
		require.ErrorIs(t, err, ErrInvalidConfig, name)
		assert.Regexp(t, `"x-tenant".+"all-with-x".+#remove-a-binding`, err, name)
	}
}

func TestNoBindingToTheParkingExchangeOfAnotherFormat(t *testing.T) {
	t.Parallel()
	l := NServiceBusV2()
	_, err := NewConsumer(l, bindingConfig(ExchangeBinding{Exchange: l.UnroutableExchange()}))
	assert.ErrorContains(t, err, "must not belong to a ladder")
}

func TestBindingsAreCopied(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	nested := amqp.Table{"region": "north"}
	config := bindingConfig(ExchangeBinding{Exchange: "shop", Arguments: map[string]any{"n": 1, "nested": nested}})
	c, err := NewConsumer(l, config)
	require.NoError(t, err)
	assert.Equal(t, 1, config.Bindings[0].Arguments["n"], "the caller's values stay as they are")

	config.Bindings[0].Exchange = "other"
	nested["region"] = "south"
	arguments := map[string]any{"n": int64(1), "nested": amqp.Table{"region": "north"}}
	assert.Equal(t, []ExchangeBinding{{Exchange: "shop", Arguments: arguments}}, c.config.Bindings)
}

func TestConsumersOfOneQueueNeedABindingInCommon(t *testing.T) {
	t.Parallel()
	orders := ExchangeBinding{Exchange: "shop", Key: "order.#"}
	users := ExchangeBinding{Exchange: "shop", Key: "user.#"}
	require.NoError(t, checkSharedQueue(bindingConfig(orders), bindingConfig(users, orders)))
	require.NoError(t, checkSharedQueue(bindingConfig(orders), bindingConfig()))
	err := checkSharedQueue(bindingConfig(orders), bindingConfig(users))
	require.ErrorIs(t, err, ErrInvalidConfig)
	assert.ErrorContains(t, err, `for ["order.# on exchange shop"] and for ["user.# on exchange shop"]`)
}
