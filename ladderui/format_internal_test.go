package ladderui

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/shelltest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// codeIn returns the words of each piece of an error that the page shows as code.
func codeIn(t *testing.T, err error) (all [][]string) {
	t.Helper()
	for _, p := range splitText(errorText(err)) {
		if p.Code {
			all = append(all, shelltest.Words(t, p.Text))
		}
	}
	return all
}

func TestCommandsOnThePageKeepTheirNames(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Name: "my` replay"})
	require.NoError(t, err)
	verb := []string{"ladder", "--name", "my` replay", "failed", "replay"}
	for _, name := range shelltest.Names() {
		arguments := []string{name}
		if strings.HasPrefix(name, "-") {
			arguments = []string{"--", name}
		}
		command := commandline.For("failed replay", name)
		text := commandline.Complete(fmt.Sprintf("queue %s is full. Run %s for %q, or call `Repeat`.", name, command, name), l)
		assert.Equal(t, [][]string{slices.Concat(verb, arguments), {"Repeat"}}, codeIn(t, fmt.Errorf("ladder: %s", text)), text)

		var page confirmPage
		page.Rate, page.Queue.ReplayCommand = "1", commandline.Complete(command, l)
		_, err := page.parseRate(1e6)
		assert.Equal(t, [][]string{slices.Concat(verb, []string{"--dry-run", "--rate", "1"}, arguments)}, codeIn(t, err))
	}
}

func TestALongReasonLeavesRoomForOtherFiltersInTheJournal(t *testing.T) {
	t.Parallel()
	filter := selection{Group: "g1", Except: "vip"}.describe(queue{}, strings.Repeat("a", journal.MaxText))
	assert.Contains(t, journal.Truncate(filter), `not containing "vip"`)
}

func TestTimelineOfAStoppedMessage(t *testing.T) {
	t.Parallel()
	var page historyPage
	page.Notes = []ops.Note{{Kind: "stopped", By: "ann"}, {Kind: ops.NoteReplayed, Queue: "mailer", Next: time.Now()}}
	assert.Regexp(t, `(?s)stopped by ann\..*not delivered unless.*in mailer\. It went back into the ladder, to wait until <time`, string(render("timeline", page)))
}
