package main

import (
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTruncate(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "注文書", truncate("注文書", 6))
	assert.Equal(t, "注…", truncate("注文書", 4))
	assert.Equal(t, "e\u0301…", truncate("e\u0301tude", 2))
	assert.Empty(t, truncate("order", 0))
	assert.Equal(t, "webh…eu-17", truncateMiddle("webhooks-for-eu-17", 10))
	assert.Equal(t, "注…書", truncateMiddle("注文文文書", 6))
}

func TestWrappingKeepsCommandsWhole(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "- One has failed. Run\n  `ladder failed list mailer`,\n  and read it.\n", printOnScreen(24, func(out io.Writer) {
		printWrapped(out, "- ", "  ", cell{text: "One has failed.", style: bad}, cell{text: " Run `ladder failed list mailer`, and read it."})
	}))
}

func TestAnyParagraphFitsAndLosesNothing(t *testing.T) {
	t.Parallel()
	withoutSpace := strings.NewReplacer(" ", "", "\n", "").Replace
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 0))
		width, first, second := 4+r.IntN(100), randomText(r), randomText(r)
		text := printOnScreen(width, func(out io.Writer) { printWrapped(out, "", "  ", cell{text: first, style: bad}, cell{text: second}) })
		assertFits(t, text, width)
		assert.Equal(t, withoutSpace(escapeControls(first+second, "")), withoutSpace(text))
		require.False(t, t.Failed(), "seed %d", seed)
	}
}
