package docs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCIRunsTheFirstScreen(t *testing.T) {
	t.Parallel()
	screen, _, _ := strings.Cut(read(t, "README.md"), "\n## ")
	commands := regexp.MustCompile(`(?m)^ {4}(\S.*?) +#`).FindAllStringSubmatch(screen, -1)
	require.Len(t, commands, 2)
	for _, command := range commands {
		assert.Regexp(t, `(?m)stage '.*' (tests|unattended) `+command[1]+`$`, read(t, ".ci/run"))
	}
}
