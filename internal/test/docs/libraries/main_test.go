// Package libraries tests what the documents say about protobuf, GORM, bun, ent and HTTP clients.
// It is a separate module, so that no published module depends on them.
package libraries

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) {
	// GORM never stops the goroutine of its cache for prepared statements.
	brokertest.Main(m, goleak.IgnoreTopFunction("gorm.io/gorm/internal/lru.NewLRU[...].func1"))
}
