// Package operating has the tests with a broker for package ops and the management client. Tests of
// publishers and consumers are here if they need a site, which is a ladder with its operator: those
// of pauses, entries, legacy ladders, small frames and lost echoes.
//
// Tests whose names begin with TestFault kill brokers or take a long time. `make test-faults` and
// `make test-long` run them, and `make test-slow` all others. `make test` runs those that call
// brokertest.Quick.
package operating_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) {
	if text := os.Getenv(moverVariable); text != "" {
		if err := moveAndExit(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	brokertest.Main(m)
}
