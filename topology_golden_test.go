package ladder_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestGoldenTopologies(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]ladder.Config{
		"topology-quorum-4x1s":   {Levels: 4},
		"topology-classic-4x1s":  {Levels: 4, QueueType: ladder.Classic},
		"topology-quorum-1x50ms": {Name: "orders", Levels: 1, Unit: 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			goldenFile(t, name+".golden.json", topologyJSON(t, mustLadder(t, config).Topology()))
		})
	}
}

func TestGoldenHolding(t *testing.T) {
	t.Parallel()
	goldenFile(t, "holding-4x1s.golden.json", topologyJSON(t, mustLadder(t, ladder.Config{Levels: 4}).Holding()))
	for _, config := range []ladder.Config{{QueueType: ladder.Classic}, {Format: ladder.FormatCelery}, {Format: ladder.FormatNServiceBusV2}} {
		l := mustLadder(t, config)
		assert.Zero(t, l.Holding())
		assert.Empty(t, l.HoldingQueue("work"))
	}
}

func TestGoldenJournal(t *testing.T) {
	t.Parallel()
	goldenFile(t, "journal-4x1s.golden.json", topologyJSON(t, mustLadder(t, ladder.Config{Levels: 4}).Journal()))
	assert.Equal(t, "nsb.v2.journal", mustLadder(t, ladder.Config{Format: ladder.FormatNServiceBusV2}).JournalStream())
	assert.Equal(t, "shop_celery_delayed.journal", mustLadder(t, ladder.Config{Format: ladder.FormatCelery, Name: "shop"}).JournalStream())
}

func TestGoldenEntry(t *testing.T) {
	t.Parallel()
	objects := internals.EntryObjects
	goldenFile(t, "entry-4x1s.golden.json", topologyJSON(t, objects(mustLadder(t, ladder.Config{Levels: 4}), "orders")))
	for _, config := range []ladder.Config{{QueueType: ladder.Classic}, {Format: ladder.FormatCelery}, {Name: strings.Repeat("n", 129)}} {
		assert.Empty(t, mustLadder(t, config).EntryQueue("orders"))
	}
}

func TestGoldenSharedEntry(t *testing.T) {
	t.Parallel()
	goldenFile(t, "shared-entry-4x1s.golden.json", topologyJSON(t, internals.SharedEntryObjects(mustLadder(t, ladder.Config{Levels: 4}))))
}

func TestGoldenExchange(t *testing.T) {
	t.Parallel()
	goldenFile(t, "exchange-4x1s.golden.json", topologyJSON(t, internals.ExchangeObjects(mustLadder(t, ladder.Config{Levels: 4}), "shop.events")))
}

// topologyJSON formats a topology as JSON with one object per line, which makes differences easy to
// read.
func topologyJSON(t *testing.T, topology ladder.Topology) []byte {
	t.Helper()
	var out bytes.Buffer
	line := func(object any, last bool) {
		text, err := json.Marshal(object)
		require.NoError(t, err)
		fmt.Fprintf(&out, "    %s", text)
		if !last {
			out.WriteString(",")
		}
		out.WriteString("\n")
	}
	out.WriteString("{\n  \"Exchanges\": [\n")
	for i, exchange := range topology.Exchanges {
		line(exchange, i == len(topology.Exchanges)-1)
	}
	out.WriteString("  ],\n  \"Queues\": [\n")
	for i, queue := range topology.Queues {
		line(queue, i == len(topology.Queues)-1)
	}
	out.WriteString("  ],\n  \"Bindings\": [\n")
	for i, binding := range topology.Bindings {
		line(binding, i == len(topology.Bindings)-1)
	}
	out.WriteString("  ]\n}\n")
	require.True(t, json.Valid(out.Bytes()))
	return out.Bytes()
}
