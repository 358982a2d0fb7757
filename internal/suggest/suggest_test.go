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

func TestPermissionsCoverTheBindings(t *testing.T) {
	t.Parallel()
	bindings := []suggest.Binding{{Exchange: "shop", Kind: "topic"}, {Exchange: `it's "b"`}}
	for queue, want := range map[string]string{
		"q":   `--queue q --binding 'q={"exchange":"shop","kind":"topic"}' --binding 'q={"exchange":"it'\''s \"b\""}'`,
		"-q":  `--queue=-q --binding='-q={"exchange":"shop","kind":"topic"}' --binding='-q={"exchange":"it'\''s \"b\""}'`,
		"a=b": `--queue <queue> --binding <queue>='{"exchange":"shop","kind":"topic"}' --binding <queue>='{"exchange":"it'\''s \"b\""}'`,
	} {
		program := suggest.Program{Role: suggest.Consumer, Queue: queue, Bindings: bindings}
		assert.Equal(t, "ladder permissions consumer "+want, program.Permissions())
	}
}
