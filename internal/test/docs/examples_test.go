package docs

import (
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The index links to main.go of each package in examples. TestDocumentsNameWhatExists follows these
// links, so a package that has only tests cannot be listed.
func TestIndexListsEachExample(t *testing.T) {
	t.Parallel()
	index := read(t, "examples/README.md")
	for name := range files(t, ".go") {
		if example, ok := strings.CutPrefix(path.Dir(name), "examples/"); ok {
			assert.Contains(t, index, "["+example+"]("+example+"/main.go)", "list the example, or move %s to internal/test", name)
		}
	}
}
