package compat

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// withDirectBindings is the last release that binds queues directly. Later ones store splitters.
const withDirectBindings = "d8fc0df2"

// storedWithBindings is like storedLater, for testdata/stored/later/keys/routes/stopped/bindings.
var storedWithBindings = map[string][]string{"bindings": wholeRoutes()}

// wholeRoutes returns the lines for routes that deliver each message once.
func wholeRoutes() (all []string) {
	for _, stage := range []string{"as left", "bound again"} {
		for _, queue := range []string{"permanent", "isolated", "short-lived"} {
			all = append(all,
				fmt.Sprintf("%s, %s leads to %[2]s, isolated: %t", stage, queue, queue == "isolated"),
				fmt.Sprintf(`%s, %s has "delayed"`, stage, queue),
				fmt.Sprintf(`%s, %s has "undelayed"`, stage, queue))
		}
	}
	return all
}

func TestDataOfBindingsAndSplittersSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	for _, released := range releasesSince(t, withDirectBindings) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			s := leave(t, released, "bindings")
			s.open(t, "bindings")

			l := fixture.MustLadder(t, ladder.Config{Name: "bindings", Levels: 1, Unit: 20 * time.Minute})
			ch := fixture.OpenChannel(t, s.url)
			for _, queue := range []string{"permanent", "isolated"} {
				splitter := entry.Of(l.String(), queue).Splitter()
				require.NoError(t, ch.ExchangeDeclarePassive(splitter, "direct", true, true, true, false, nil))
			}
		})
	}
}
