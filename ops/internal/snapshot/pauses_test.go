package snapshot

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/management"
)

func TestTimeOfAPauseFitsIntoJSON(t *testing.T) {
	t.Parallel()
	arguments := management.Definition{"usual": "2026-01-02T03:04:05+01:00", "odd": "2026-01-02T03:04:05+24:00"}
	assert.NotZero(t, timeArgument(arguments, "usual"))
	assert.Zero(t, timeArgument(arguments, "odd"))
}
