// Package publishing has the tests with a broker for declaring a ladder, for connections, and for
// publishing through levels and holding queues.
//
// Tests whose names begin with TestFault kill brokers or take a long time. `make test-faults` and
// `make test-long` run them, and `make test-slow` all others. `make test` runs those that call
// brokertest.Quick.
package publishing_test

import (
	"testing"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }
