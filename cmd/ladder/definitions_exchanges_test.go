package main

import (
	"encoding/json"
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestExchangeFlagOfDefinitions(t *testing.T) {
	t.Parallel()
	h, restored := newEventsHost(t), newEventsHost(t)
	file := h.do("definitions --vhost= --exchange shop.events").out
	assert.NotContains(t, file, `"name": "shop.events"`)
	h.callDefinitions(http.MethodPost, file)
	export := fileForExchanges(t, h.callDefinitions(http.MethodGet, ""))
	restored.callDefinitions(http.MethodPost, h.do("definitions --complete", export).out)
	for _, host := range []eventsHost{h, restored} {
		host.do("publish --exchange shop.events order.expired 300ms")
		host.expect("order.expired", "input")
		host.do("declare --exchange shop.events") // fails if the imported objects differ
	}
}

func TestCompleteRestoresTheWayToAnExchange(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"ladder", "~a"} {
		var file, completed map[string][]map[string]any
		r := command(t, "--name", name, "definitions", "--exchange", "amq.topic", "--exchange", "amq.a b.3x1s.c")
		require.NoError(t, json.Unmarshal([]byte(r.out), &file), r.err)
		want := slices.Clone(file["exchanges"])
		file["exchanges"] = slices.DeleteFunc(file["exchanges"], func(e map[string]any) bool { return e["internal"] == true })
		export, err := json.Marshal(file)
		require.NoError(t, err)
		r = commandWith(t, string(export), "definitions", "--complete", "-")
		require.NoError(t, json.Unmarshal([]byte(r.out), &completed), r.err)
		assert.ElementsMatch(t, want, completed["exchanges"])
	}
}
