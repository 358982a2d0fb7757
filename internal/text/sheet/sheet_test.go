package sheet_test

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
	"unicode/utf16"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// written returns a file with one row, and the cell that text has become.
func written(t require.TestingT, text string) (file, cell string) {
	var out strings.Builder
	w := sheet.New(&out, []string{"id", "text"}, func(s string) []string { return []string{"1", s} })
	require.NoError(t, w.Write(text))
	require.NoError(t, w.Close())
	records, err := csv.NewReader(strings.NewReader(out.String())).ReadAll()
	require.NoError(t, err)
	require.Len(t, records, 2)
	return out.String(), records[1][1]
}

func TestCells(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"=1+1": "'=1+1", "  +1": "  '+1", "-1": "'-1", "@a": "'@a", "＝1": "'＝1", "\ta": "'\ta", "\r=1": `\u000d=1`,
		"a;=1": "a;'=1", "a\r\n=1": "a\n'=1", `a;"=1"`: `a;"'=1"`, "a=1, b-2": "a=1, b-2",
		"Grüße 😀": "Grüße 😀", "\x1b\x00\u202e\xff": `\u001b\u0000\u202e` + "\ufffd",
	} {
		_, cell := written(t, text)
		assert.Equal(t, want, cell)
	}
}

func TestNoSeparatorStartsAFormula(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		file, cell := written(t, rapid.StringOf(rapid.RuneFrom([]rune("=+-@;,\"\t\r\n a"))).Draw(t, "text"))
		require.NotRegexp(t, `^\s*[-=+@]`, cell)
		require.NotRegexp(t, `[;\t\r\n][\s"]*[-=+@]`, file)
	})
}

func TestLongCells(t *testing.T) {
	t.Parallel()
	const limit = 32767
	_, cell := written(t, strings.Repeat("ü", limit))
	assert.Equal(t, strings.Repeat("ü", limit), cell)
	for _, part := range []string{"a", "😀", "\x01", "\r\n", ";="} {
		_, cell := written(t, strings.Repeat(part, 2*limit))
		assert.True(t, strings.HasSuffix(cell, "[... cut]"), part)
		assert.LessOrEqual(t, len(utf16.Encode([]rune(cell))), limit, part)
	}
}

func TestFailed(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	first := time.Date(2026, 10, 25, 0, 30, 0, 0, time.UTC)
	var out bytes.Buffer
	w := sheet.Failed(&out, berlin)
	require.NoError(t, w.Write(&ladder.Delivery{
		MessageId: "a", Body: []byte("Grüße"), Headers: amqp.Table{"<n>": math.NaN(), ladder.HeaderAttempt: 3, ladder.HeaderDeadline: first.UnixMilli()},
		TimerKey:    "=visit",
		Destination: "mail", Attempt: 3, Failure: &ladder.Failure{Queue: "mailer", Reason: "down", First: first, Last: first.Add(time.Hour), Key: "shop-7", HasKey: true},
	}))
	require.NoError(t, w.Write(&ladder.Delivery{MessageId: "b", Body: []byte{0x80}, Attempt: 1}))
	require.NoError(t, w.Close())
	assert.Equal(t, []string{
		"\ufeffmessage_id,correlation_id,destination,queue,attempts,first_failure,first_failure_zone,last_failure,last_failure_zone," +
			"reason,bytes,headers,body_encoding,body,exchange,routing_key,claimed_user,dead_lettered_by,key,timer_key,deadline,deadline_zone",
		`a,,mail,mailer,3,2026-10-25 02:30:00,UTC+02:00,2026-10-25 02:30:00,UTC+01:00,down,7,"{""<n>"":""NaN""}",text,Grüße,,,,,shop-7,'=visit,2026-10-25 02:30:00,UTC+02:00`,
		"b,,,,1,,,,,,1,{},base64,gA==,,,,,,,,", "",
	}, strings.Split(out.String(), "\r\n"))
}

func TestAnEmptyListHasItsHeading(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	w := sheet.Parked(&out, time.UTC)
	assert.Empty(t, out.String())
	require.NoError(t, w.Close())
	assert.Equal(t, "\ufeffmessage_id,correlation_id,destination,published_for,due,due_zone,exchange,bytes,headers,body_encoding,body,to_exchange,routing_key,timer_key,deadline,deadline_zone\r\n", out.String())
}

func TestAnErrorOfTheFileIsReturned(t *testing.T) {
	t.Parallel()
	from, to := io.Pipe()
	require.NoError(t, from.Close())
	w := sheet.Parked(to, time.UTC)
	require.NoError(t, w.Write(ops.Parked{}))
	require.ErrorIs(t, sheet.New(to, nil, func(string) []string { return nil }).Write(""), io.ErrClosedPipe)
	require.ErrorIs(t, w.Close(), io.ErrClosedPipe)
}

func TestMessagesAreSortedByTimeAndThenByID(t *testing.T) { // no t.Parallel: it sets TMPDIR
	folder := t.TempDir()
	t.Setenv("TMPDIR", folder)
	write := func(out io.Writer, n int) error {
		w := sheet.Parked(out, time.UTC)
		for _, i := range rand.Perm(n) {
			// Later messages have lower IDs, except within each three of the same time.
			p := ops.Parked{MessageID: fmt.Sprintf("%03d-%d", 999-i/3, i%3), NotBefore: time.UnixMilli(int64(i / 3))}
			p.Message.Body = bytes.Repeat([]byte("a"), 30_000)
			if err := w.Write(p); err != nil {
				return err
			}
		}
		return w.Close()
	}
	for _, n := range []int{30, 600} { // in memory, and in three runs
		var out bytes.Buffer
		require.NoError(t, write(&out, n))
		rows, err := csv.NewReader(&out).ReadAll()
		require.NoError(t, err)
		require.Len(t, rows, 1+n)
		for i, row := range rows[1:] {
			require.Equal(t, fmt.Sprintf("%03d-%d", 999-i/3, i%3), row[0])
		}
	}
	left, err := os.ReadDir(folder)
	require.NoError(t, err)
	assert.Empty(t, left)

	t.Setenv("TMPDIR", filepath.Join(folder, "missing"))
	require.NoError(t, write(io.Discard, 30), "a short list needs no file")
	var out bytes.Buffer
	require.ErrorContains(t, write(&out, 300), "needs a temporary file")
	assert.Zero(t, out.Len())
}
