package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// listReasons returns the reasons as a list shows them beside a UUID.
func listReasons(t *testing.T, width int, reasons ...string) []string {
	t.Helper()
	text := printOnScreen(width, func(out io.Writer) {
		columns := []column{messageColumn, {title: "last"}, errorColumn}
		require.NoError(t, writeTable(out, slices.Values(reasons), "", columns, func(reason string) []any {
			return []any{sampleUUID, "09:00:00", reasonCell(reason)}
		}))
	})
	assertFits(t, text, width)
	return strings.Split(strings.TrimSpace(text), "\n")[1:]
}

func TestListsKeepTheStatusCode(t *testing.T) {
	t.Parallel()
	for reason, want := range map[string]string{
		"POST /hooks/evt-123456: 500 Internal Server Error":                                      `POST /h.* 500 .*Error$`,
		`Post "https://acme.example/hooks/evt-123456": 503 Service Unavailable`:                  `acme\.ex.* 503 `,
		"send the welcome mail to anna: 550 5.1.1 the mailbox does not exist on this server":     ` 550 `,
		`charge the card of order 17: {"status":402,"message":"the card has too little credit"}`: `402`,
		"注文を送信できませんでした、もう一度試します (429) しばらくしてからもう一度お試しください":                                       `429`,
		"注文を送信できませんでした、もう一度試します：ステータス429、しばらくしてからもう一度お試しください":                                    `429`,
	} {
		for width := 80; width <= 120; width++ {
			require.Regexp(t, want, listReasons(t, width, reason)[0], width)
		}
	}
}

func TestListsKeepWhatTellsRowsApart(t *testing.T) {
	t.Parallel()
	var reasons []string
	for _, middle := range []string{"acme in europe", "acme in asia", "globex in europe", "注文 in asia", "注意 in asia"} {
		reasons = append(reasons, "deliver the webhook of the shop to customer "+middle+" through the gateway: 502 Bad Gateway")
	}
	for width := 80; width <= 120; width++ {
		rows := listReasons(t, width, reasons...)
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(rows))), len(reasons), "%d: %q", width, rows)
		assert.Contains(t, rows[0], " 502 ")
	}
}

func TestListsKeepADifferingCharacterWhole(t *testing.T) {
	t.Parallel()
	words := strings.Repeat(" and so on", 10)
	const mother, girl, boy = "👩\u200d", "👧", "👦"
	rows := listReasons(t, 80, words+mother+girl+words, words+mother+boy+words)
	assert.Contains(t, rows[0], mother+girl)
	assert.Contains(t, rows[1], mother+boy)
}

func TestPipesGetWholeReasons(t *testing.T) {
	t.Parallel()
	reason := "POST /" + strings.Repeat("a", 300) + ": 500 Internal Server Error"
	assert.Equal(t, reason, reasonCell(reason).text)
	assert.Contains(t, errorCell(reason).text, reason)
}

func TestShowAcceptsAnIdentifierThatIsCutTwice(t *testing.T) {
	t.Parallel()
	flags := idArgument{ID: new("ord…17…eu")}
	assert.True(t, flags.matchesID("order-17-for-eu"))
	assert.False(t, flags.matchesID("order-18-for-eu"))
}
