package ladderui_test

import (
	"testing"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }
