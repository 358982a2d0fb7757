package ladderotel_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

func TestSeriesOfLimitedKeysEndWithTheirWait(t *testing.T) {
	t.Parallel()
	const (
		keys     = "ladder.limited_keys{" + ofWork
		messages = "ladder.limited_messages{" + ofWork
		acme     = "ladder.limited_key.messages{ladder.key=acme," + ofWork
		shop     = "ladder.limited_key.messages{ladder.key=shop," + ofWork
	)
	o := newTelemetry(t, newLadder(t, ladder.Config{}))
	o.KeysLimited(ladder.LimitEvent{Queue: "work", Consumer: "a", Keys: 3, Waiting: 40, Largest: map[string]int{"acme": 30, "shop": 9}})
	o.KeysLimited(ladder.LimitEvent{Queue: "work", Consumer: "b", Keys: 1, Waiting: 5, Largest: map[string]int{"acme": 5}})
	assert.Equal(t, map[string]float64{keys: 4, messages: 45, acme: 35, shop: 9}, o.collect(t).of(""))

	o.KeysLimited(ladder.LimitEvent{Queue: "work", Consumer: "a", Keys: 1, Waiting: 20, Largest: map[string]int{"acme": 20}})
	assert.Equal(t, map[string]float64{keys: 2, messages: 25, acme: 25}, o.collect(t).of(""))

	o.KeysLimited(ladder.LimitEvent{Queue: "work", Consumer: "a"})
	assert.Equal(t, map[string]float64{keys: 1, messages: 5, acme: 5}, o.collect(t).of(""))

	o.KeysLimited(ladder.LimitEvent{Queue: "work", Consumer: "b"})
	assert.Empty(t, o.collect(t))
}
