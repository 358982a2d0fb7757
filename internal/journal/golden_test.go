package journal

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// goldenBatches has the meaning of each file in testdata. A released file never changes, so a new
// field or kind needs another file.
var goldenBatches = map[string]Batch{
	"batch-1.golden.ndjson": {
		Header: Header{Version: 1, Writer: "ABCDEFGHIJKLMNOP", Number: 7, Time: 1800000009000, Program: "shop on web-1", Slack: 0.01, Dropped: 3},
		Notes: []Note{
			{
				Kind: Retried, Time: 1800000001000, Queue: "hooks", Destination: "hook", ID: "order-17", Attempt: 1,
				Reason: "503 \"größe\"\n<html>", Due: 1800000000000, Next: 1800000002000,
			},
			{Kind: Postponed, Time: 1800000002100, Queue: "hooks", ID: "order-17", Attempt: 2, Due: 1800000002000, Next: 1800000003000, Again: true},
			{Kind: Failed, Time: 1800000003100, Queue: "hooks", ID: "order-17", Attempt: 2, Reason: "gone", Due: 1800000003000, Again: true},
			{Kind: Replayed, Time: 1800000004000, Queue: "hooks", ID: "order-17", By: "anna", Comment: "it is back"},
			{Kind: Succeeded, Time: 1800000004100, Queue: "hooks", ID: "order-17", Attempt: 1, Again: true},
			{Kind: Late, Time: 1800000005000, Queue: "hooks", ID: "order-18", Attempt: 1, Due: 1799999000000},
			{Kind: Corrected, Time: 1800000005100, Queue: "hooks", ID: "order-19"},
			{Kind: Dropped, Time: 1800000005200, Queue: "hooks", ID: "order-20"},
			{Kind: Holding, Time: 1800000006500, Queue: "hooks", Reason: "down", Ref: "HOLD", Since: 1800000006000},
			{Kind: Released, Time: 1800000007000, Queue: "hooks", Ref: "HOLD", Since: 1800000006000},
			{
				Kind: Acted, Time: 1800000008500, Queue: "hooks", Ref: "ACT", Since: 1800000008000,
				Action: "replay", By: "anna", Filter: "all", Comment: "it is back", Count: 2, Unfinished: true,
			},
		},
	},
	"batch-2.golden.ndjson": {
		Header: Header{Version: 1, Writer: "ABCDEFGHIJKLMNOP", Number: 8, Time: 1800000019000, Program: "shop on web-1"},
		Notes: []Note{
			{Kind: Holding, Time: 1800000011000, Queue: "mailer", Reason: "down", Next: 1800000013000, Ref: "HOLD", Since: 1800000010000, LastError: "429"},
			{
				Kind: KeyHolding, Time: 1800000012000, Queue: "hooks", Reason: "down", Next: 1800000014000, Ref: "KEY", Since: 1800000010000,
				Key: "shop-7", LastError: "429", Count: 3,
			},
			{Kind: Deferred, Time: 1800000013100, Queue: "hooks", ID: "order-17", Attempt: 2, Due: 1800000013000, Again: true},
			{Kind: KeyReleased, Time: 1800000014000, Queue: "hooks", Reason: "it is back", Ref: "KEY", Since: 1800000010000, Key: "shop-7"},
			{Kind: KeyHolding, Time: 1800000015000, Queue: "hooks", Ref: "EMPTY", Since: 1800000015000},
		},
	},
	"batch-3.golden.ndjson": {
		Header: Header{Version: 1, Writer: "ABCDEFGHIJKLMNOP", Number: 9, Time: 1800000029000, Program: "shop on web-1"},
		Notes: []Note{
			{Kind: Failed, Time: 1800000021000, Queue: "hooks", ID: "order-21", Again: true, Key: "shop-7"},
			{Kind: Failed, Time: 1800000022000, Queue: "hooks", ID: "order-22", EmptyKey: true},
			{
				Kind: Released, Time: 1800000022000, Queue: "hooks", Ref: "BUSY", Since: 1800000020000,
				Busy: map[string]int{"": 3, "shop-7": 2000}, MoreWaiting: 5, Count: 2,
			},
		},
	},
	"batch-4.golden.ndjson": {
		Header: Header{Version: 1, Writer: "ABCDEFGHIJKLMNOP", Number: 10, Time: 1800000039000, Program: "shop on web-1"},
		Notes: []Note{
			{Kind: Stopped, Time: 1800000031000, Queue: "hooks", ID: "order-23", Due: 1800003600000, Again: true},
			{Kind: Replayed, Time: 1800000032000, Queue: "hooks", ID: "order-23", Next: 1800003600000},
		},
	},
	"batch-5.golden.ndjson": {
		Header: Header{Version: 1, Writer: "ABCDEFGHIJKLMNOP", Number: 11, Time: 1800000049000, Program: "shop on web-1"},
		Notes: []Note{
			{Kind: Retried, Time: 1800000041000, Queue: "texts", ID: "order-24", Next: 1800003600000, Key: "clinic-7", TimerKey: "appointment-4711"},
		},
	},
	"batch-6.golden.ndjson": {
		Header: Header{Version: 1, Writer: "ABCDEFGHIJKLMNOP", Number: 12, Time: 1800000059000, Program: "shop on web-1"},
		Notes: []Note{
			{
				Kind: Released, Time: 1800000052000, Queue: "hooks", Ref: "BUSY", Since: 1800000050000,
				Busy: map[string]int{"": 3, "shop-7": 2000, "shop-8": 9}, MoreWaiting: 5, Count: 3,
				Limited: Limited{Keys: []string{"shop-7", ""}, Count: 2, MoreWaiting: 4},
			},
		},
	},
}

// storedBatches returns the text of each file in testdata.
func storedBatches(t *testing.T) map[string]string {
	t.Helper()
	entries, err := os.ReadDir("testdata")
	require.NoError(t, err)
	stored := map[string]string{}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".golden.ndjson") {
			text, err := os.ReadFile("testdata/" + e.Name())
			require.NoError(t, err)
			stored[e.Name()] = string(text)
		}
	}
	require.Len(t, stored, len(goldenBatches))
	return stored
}

func TestGoldenBatchesAreReadAndWritten(t *testing.T) {
	t.Parallel()
	for name, stored := range storedBatches(t) {
		want := goldenBatches[name]
		var read Batch
		read.Decode(0, []byte(stored))
		assert.Equal(t, want, read, name)

		written := encodeLine(&want.Header)
		for _, n := range want.Notes {
			written = append(written, encodeLine(&n)...)
		}
		assert.Equal(t, strings.Split(stored, "\n"), strings.Split(string(written), "\n"), name)
	}
	assert.Equal(t, "application/x-ndjson", ContentType)
}

func TestGoldenBatchesHaveEachFieldAndKind(t *testing.T) {
	t.Parallel()
	var all strings.Builder
	for _, stored := range storedBatches(t) {
		all.WriteString(stored)
	}
	for _, of := range []reflect.Type{reflect.TypeFor[Header](), reflect.TypeFor[Note](), reflect.TypeFor[Limited]()} {
		for field := range of.Fields() {
			key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			assert.Contains(t, all.String(), strconv.Quote(key)+":")
		}
	}
	file, err := parser.ParseFile(token.NewFileSet(), "format.go", nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	kinds := 0
	for node := range ast.Preorder(file) {
		if spec, ok := node.(*ast.ValueSpec); ok && spec.Type != nil && types.ExprString(spec.Type) == "Kind" {
			kinds++
			assert.Contains(t, all.String(), `{"kind":`+types.ExprString(spec.Values[0]))
		}
	}
	assert.Positive(t, kinds)
}
