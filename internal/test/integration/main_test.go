// Package integration has the tests that need a broker. They use only the exported API.
//
// Tests whose names begin with TestFault kill brokers or take a long time. `make test-faults` runs
// them, and `make test` all others.
package integration_test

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
