package journal

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	someHeader = `{"journal":1,"writer":"w","number":1,"time":1766000000000,"program":"p"}` + "\n"
	someNote   = `{"kind":"failed","time":1766000000000,"queue":"q","id":"m"}` + "\n"
)

func TestDecodeSkipsWhatItDoesNotUnderstand(t *testing.T) {
	for name, c := range map[string]struct {
		body           string
		notes, skipped int
	}{
		"no notes":         {someHeader, 0, 0},
		"no last line end": {someHeader + strings.TrimSpace(someNote), 1, 0},
		"another order":    {someHeader + `{"id": "m", "time": 5, "kind": "late"}` + "\r\n", 1, 0},
		"a new field":      {someHeader + `{"kind":"failed","time":5,"trace":{"id":[1]}}` + "\n", 1, 0},
		"a new kind":       {someHeader + `{"kind":"hurried","time":5}` + "\n" + someNote, 1, 1},
		"a new version":    {strings.Replace(someHeader, `"journal":1`, `"journal":2`, 1) + someNote + someNote, 0, 1},
		"another message":  {"hello", 0, 1},
		"an empty message": {"", 0, 1},
		"a broken line":    {someHeader + `{"kind":"fai` + "\n" + someNote, 1, 1},
		"a wrong type":     {someHeader + `{"kind":"failed","time":"now"}` + "\n", 0, 1},
		"the year 300000":  {someHeader + `{"kind":"failed","time":9400000000000000}` + "\n", 0, 1},
		"no next attempt":  {someHeader + `{"kind":"retried","time":5}` + "\n", 0, 1},
		"a large message":  {someHeader + strings.Repeat(someNote, 20_000), 0, 1},
		"a long text":      {someHeader + `{"kind":"failed","time":5,"reason":"` + strings.Repeat("x", MaxText+1) + `"}` + "\n", 0, 1},
	} {
		var b Batch
		b.Decode(7, []byte(c.body))
		assert.Len(t, b.Notes, c.notes, name)
		assert.Equal(t, c.skipped, b.Skipped, name)
	}
}

// FuzzDecode checks that decodeFast agrees with encoding/json.
func FuzzDecode(f *testing.F) {
	f.Add(someNote)
	f.Add(`{"kind":"retried","time":5,"queue":"q","destination":"d","id":"ü","attempt":2,"reason":"Post \"a\": \u003c\ud800","due":3,"next":9,"again":true}` + "\n")
	f.Add(`{"kind":"released","time":5,"ref":"r","since":4,"busy":{"a":2},"limited":{"keys":["a"]}}` + "\n")
	f.Add(`{"kind":"late","time":05,"id":}` + "\n")
	f.Fuzz(func(t *testing.T, text string) {
		new(Batch).Decode(0, []byte(someHeader+text))
		var quick, slow Note
		if decodeFast(text, &quick) {
			require.NoError(t, json.Unmarshal([]byte(text), &slow))
			require.Equal(t, slow, quick)
		}
	})
}

// FuzzNote checks that decodeFast returns a consumer's note as it was written.
func FuzzNote(f *testing.F) {
	f.Add("order-17", "Post \"https://a\": dial tcp a->b\n\x00\xff", uint16(3))
	f.Add("", "", uint16(0))
	f.Fuzz(func(t *testing.T, id, reason string, attempt uint16) {
		written := Note{Kind: Retried, Time: 5, Queue: "q", Destination: "d", ID: Truncate(id), Attempt: int(attempt), Reason: Truncate(reason), Due: 4, Next: 6, Again: true}
		written.SetKey(Truncate(id))
		written.TimerKey = Truncate(id)
		var read Note
		require.True(t, decodeFast(string(encodeLine(&written)), &read))
		require.Equal(t, written, read)
		require.True(t, read.valid())
	})
}

func TestLimitedKeysMustBeAmongTheBusyOnes(t *testing.T) {
	t.Parallel()
	const start = `{"kind":"released","time":5,"ref":"r","since":4,"busy":{"a":2},"count":1,"more_waiting":3,"limited":`
	for limited, skipped := range map[string]int{
		`{"keys":["a"],"count":1,"more_waiting":3}`: 0,
		`{"keys":["b"]}`:      1,
		`{"count":2}`:         1,
		`{"count":-1}`:        1,
		`{"more_waiting":4}`:  1,
		`{"more_waiting":-1}`: 1,
	} {
		var b Batch
		b.Decode(0, []byte(someHeader+start+limited+"}\n"))
		require.Equal(t, skipped, b.Skipped, limited)
	}
}
