package suggest_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/suggest"
)

func TestNamesStayOneArgument(t *testing.T) {
	t.Parallel()
	for queue, want := range map[string]string{
		"":       "",
		"orders": " --consumer orders",
		"$it's":  ` --consumer '$it'\''s'`,
		"-x":     " --consumer=-x",
		"a=b":    " --consumer <queue>",
	} {
		assert.Equal(t, "ladder --levels 3 declare"+want, suggest.Program{Flags: "--levels 3 ", Queue: queue}.Declare())
	}
}
