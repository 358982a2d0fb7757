package route_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/route"
)

func TestRoute(t *testing.T) {
	t.Parallel()
	splitter := route.Marks{Splitter: true}
	presence := route.Marks{Presence: true}
	isolated := route.Marks{Isolated: true}
	noSplitter := route.Refusals{Splitter: true}
	noShared := route.Refusals{Shared: true}
	for facts, want := range map[route.Facts]route.Route{
		{Kind: route.Permanent}:                                       route.Split,
		{Kind: route.Permanent, Marks: presence}:                      route.Split,
		{Kind: route.Permanent, Marks: isolated}:                      route.Isolated,
		{Kind: route.Permanent, Refused: noSplitter}:                  route.Direct,
		{Kind: route.Permanent, Refused: route.Refusals{Entry: true}}: route.Direct,
		{Kind: route.Permanent, Marks: splitter, Refused: noSplitter}: route.None,
		{Kind: route.Permanent, Marks: isolated, Refused: noSplitter}: route.EntryOnly,
		{Kind: route.Temporary}:                                       route.Direct,
		{Kind: route.Temporary, Marks: presence}:                      route.Shared,
		{Kind: route.Temporary, Marks: splitter}:                      route.Split,
		{Kind: route.ShortLived}:                                      route.Shared,
		{Kind: route.ShortLived, Marks: splitter}:                     route.Split,
		{Kind: route.ShortLived, Marks: isolated}:                     route.Isolated,
		{Kind: route.ShortLived, Refused: noShared}:                   route.Direct,
		{Kind: route.ShortLived, Marks: presence, Refused: noShared}:  route.None,
	} {
		assert.Equal(t, want, facts.Route(), "%+v", facts)
	}
}

func TestUndelayedKey(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"*.*.a.b": "0.0.a.b",
		"*.*.1":   "0.0.1",
		"*.*.a.*": "*.*.a.*",
		"#.a":     "#.a",
	} {
		assert.Equal(t, want, route.UndelayedKey(2, key))
	}
}
