package route_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/route"
)

// allRoutes returns the objects of each kind of route to a queue or an exchange of this name.
func allRoutes(name string) []route.Objects {
	target := ladder.To(name)
	return []route.Objects{target.Objects(route.Split), target.Objects(route.Shared), ladder.ToExchange(name)}
}

func TestBindingsFollowTheirEnds(t *testing.T) {
	t.Parallel()
	for _, objects := range allRoutes("users") {
		exchanges := []string{ladder.Delivery, "users"}
		queues := []string{"users"}
		for _, step := range objects {
			switch s := step.(type) {
			case route.Exchange:
				exchanges = append(exchanges, s.Name)
			case route.Queue:
				queues = append(queues, s.Name)
			case route.Bind:
				assert.Contains(t, exchanges, s.Source)
				if s.ToExchange {
					assert.Contains(t, exchanges, s.Destination)
				} else {
					assert.Contains(t, queues, s.Destination)
				}
			}
		}
	}
}

func TestFindExchange(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"orders", "shop.orders", "größe", strings.Repeat("n", 100)} {
		for _, objects := range allRoutes(name) {
			for _, want := range objects.Exchanges() {
				got, ok := ladder.FindExchange(want.Name)
				assert.True(t, ok, want.Name)
				assert.Equal(t, want, got)
			}
		}
	}
	for _, name := range []string{ladder.Delivery, ladder.Unroutable, string(names.Isolated()), "other" + names.Splitter()} {
		_, ok := ladder.FindExchange(name)
		assert.False(t, ok, name)
	}
}
