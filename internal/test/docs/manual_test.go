package docs

import (
	"fmt"
	"go/scanner"
	"go/token"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestReadmeIsShort(t *testing.T) {
	t.Parallel()
	assert.Less(t, len(strings.Fields(read(t, "README.md"))), 1000)
}

// quantity returns a pattern for a number with its unit, such as "9 ms". The pattern allows a line
// break or bold type between the two, and does not match a part of a longer number.
func quantity(value string) string {
	return `[^\w.,]` + strings.Join(strings.Fields(regexp.QuoteMeta(value)), `[\s*]+`) + `[.,]?[^\w.,]`
}

// The README's figures are those of the default ladder.
func TestFiguresOfTheReadme(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	readme := read(t, "README.md")
	assert.Regexp(t, quantity(fmt.Sprintf("%d quorum queues", len(l.Topology().Queues))), readme)
	assert.Regexp(t, quantity(fmt.Sprintf("%d days", int(l.Horizon().Hours()/24))), readme)
}

// The README's measured figures are those of the page that has their method.
func TestHeadlineFigures(t *testing.T) {
	t.Parallel()
	figures := regexp.MustCompile(`\*\*(\d[^*]*)\*\*|(\d+\.\d+\s+times)`).FindAllStringSubmatch(read(t, "README.md"), -1)
	require.NotEmpty(t, figures)
	for _, figure := range figures {
		assert.Regexp(t, quantity(figure[1]+figure[2]), read(t, "docs/performance/README.md"))
	}
}

// A reader who wants only retries needs no word for the inside of a ladder.
func TestFirstPagesHideTheInside(t *testing.T) {
	t.Parallel()
	inside := regexp.MustCompile(`(?i)\b(levels?|hops?|echo(es)?|entry|entries|marks?)\b`)
	for _, name := range []string{"README.md", "docs/install.md", "docs/retries.md", "docs/outages.md"} {
		assert.Empty(t, inside.FindAllString(read(t, name), -1), name)
	}
}

// Slack is a rare option with a section of its own, which no guide needs.
func TestGuidesLeaveOutRareOptions(t *testing.T) {
	t.Parallel()
	options := regexp.MustCompile(`(?i)slack`)
	for name, document := range files(t, ".md") {
		isGuide := name == "README.md" || path.Dir(name) == "docs"
		if isGuide && name != "docs/design.md" && name != "docs/guarantees.md" {
			assert.Empty(t, options.FindAllString(document, -1), name)
		}
	}
}

// The manual describes today's product. Only the changelog speaks of earlier ones.
func TestOnlyTheChangelogSpeaksOfEarlierVersions(t *testing.T) {
	t.Parallel()
	earlier := regexp.MustCompile(`(?i)\b(old|older|early|earlier)\s+(command|relay|versions?\s+of\s+(ladder|this))`)
	for name, document := range files(t, ".md") {
		if name != "CHANGELOG.md" {
			assert.Empty(t, earlier.FindAllString(document, -1), name)
		}
	}
}

// Each exported Go name in the text of a document occurs in the code.
func TestDocumentsUseNamesOfTheCode(t *testing.T) {
	t.Parallel()
	known := map[string]bool{}
	for name, source := range files(t, ".go") {
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(name, -1, len(source)), []byte(source), nil, 0)
		for _, kind, text := s.Scan(); kind != token.EOF; _, kind, text = s.Scan() {
			if kind == token.IDENT || kind == token.STRING {
				known[strings.Trim(text, `"`)] = true
			}
		}
	}
	goName := regexp.MustCompile("`(?:[a-z]+\\.)?([A-Z][a-z]\\w*(?:\\.[A-Z]\\w*)*)[`({]")
	foreign := map[string]bool{ // of PostgreSQL, pgx, NServiceBus and watermill-amqp
		"DateStyle": true, "TimeSent": true, "DelayInSeconds": true, "GenerateQueueNameTopicNameWithSuffix": true,
	}
	documents := files(t, ".md")
	delete(documents, "CHANGELOG.md") // it also names what has been deleted
	for name, document := range documents {
		for _, found := range goName.FindAllStringSubmatch(document, -1) {
			for part := range strings.SplitSeq(found[1], ".") {
				assert.True(t, known[part] || foreign[found[1]], "%s names %s, which is not in the code", name, found[1])
			}
		}
	}
}
