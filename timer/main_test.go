package timer_test

import (
	"cmp"
	"flag"
	"os"
	"testing"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// TestMain fixes the seed. RAPID_SEED or -rapid.seed chooses another one, and 0 a random one.
func TestMain(m *testing.M) {
	if err := flag.Set("rapid.seed", cmp.Or(os.Getenv("RAPID_SEED"), "1")); err != nil {
		panic(err)
	}
	if schema := os.Getenv(relaySchema); schema != "" {
		runRelay(schema, os.Getenv(relayDatabase), os.Getenv(relayBroker))
	}
	brokertest.Main(m)
}
