package sheet_test

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/json"
	"io"
	"runtime"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/fields"
	"github.com/rabbitladder/ladder/internal/text/sheet"
)

// FuzzShowAnyMessage takes a failed message through the code that the command and the page share.
// Nothing may panic, its JSON must be encodable, and its memory must stay within bounds.
func FuzzShowAnyMessage(f *testing.F) {
	const now = 1_800_000_000
	const document = `{"name": "Müller", "items": [1, {"a": "]\"["}]}`
	deep := func(depth int) string {
		return strings.Repeat("[", depth) + strings.Repeat("0,", 2000) + "0" + strings.Repeat("]", depth)
	}
	for _, body := range []string{
		"", document, "\ufeff" + document, "\xff\xfe{\x00}\x00", "\x00{\x00}", "M\xfcller", "=1+1;@a\x1b\u202e",
		deep(49), `["` + strings.Repeat("]", 200) + `",` + deep(200) + "]",
	} {
		f.Add("{}", "application/json", "", []byte(body), uint8(uncompressed), int64(now))
		f.Add("{}", "text/plain; charset=utf-16le", "gzip:UTF-8", []byte(body), uint8(gzipped), int64(now*1000))
		f.Add("{}", "text/plain; charset=latin1", "deflate", []byte(body), uint8(deflated), int64(-1))
		f.Add("{}", "", "binary", []byte(body), uint8(deflated), int64(1<<62))
	}
	longName := `{"` + strings.Repeat("n", table.MaxShortString) + `":`
	for _, headers := range []string{
		`{"ladder-failure-queue": "pay", "ladder-failure-reason": "POST https://a.example/1: 502", "ladder-failure-key": "c1",
			"ladder-failure-first": 1800000000000, "ladder-failure-last": 1800000000000, "ladder-attempt": 3, "ladder-destination": "pay"}`,
		`{"ladder-failure-queue": "pay", "ladder-failure-reason": "declined", "ladder-failure-first": 1800000000000000, "ladder-not-before": -1}`,
		`{"ladder-timer-key": "=visit:7", "ladder-deadline": 1800000000000000}`,
		`{"x-death": [{"queue": "pay", "reason": "rejected", "count": 1, "exchange": "shop", "routing-keys": ["pay"], "time": {"$time": 1e15}}]}`,
		`{"ladder.origin": {"proof": {"$bytes": "\u0000"}, "user": "anna"}, "price": {"$decimal": 255}, "list": [null, true, 1.5, [], {}]}`,
		strings.Repeat(longName, 30) + "[" + strings.Repeat("null,", 1000) + "0]" + strings.Repeat("}", 30),
	} {
		f.Add(headers, "", "", []byte(document), uint8(uncompressed), int64(now))
	}
	l, err := ladder.New(ladder.Config{})
	require.NoError(f, err)

	f.Fuzz(func(t *testing.T, headersJSON, contentType, encoding string, body []byte, compression uint8, timestamp int64) {
		headers, ok := parseHeaders(headersJSON)
		if !ok || max(len(contentType), len(encoding)) > table.MaxShortString {
			t.Skip("AMQP cannot carry this message")
		}
		d := l.ParseDelivery(amqp.Delivery{
			Headers:         headers,
			ContentType:     contentType,
			ContentEncoding: encoding,
			Timestamp:       time.Unix(timestamp, 0),
			Body:            compressed(t, compression, body),
		})
		checkHeaders(t, d)
		text := checkBody(t, d)
		size := table.Size(headers) + len(d.Body) + len(text)
		requireAllocation(t, "the sheet", decodingLimit(d.Body)+200*size, func() error {
			w := sheet.Failed(io.Discard, time.UTC)
			return sheet.WriteAll(w, func(yield func(*ladder.Delivery) bool) { yield(d) })
		})
	})
}

func checkHeaders(t *testing.T, d *ladder.Delivery) {
	t.Helper()
	size := table.Size(d.Headers)
	requireAllocation(t, "the JSON", 2000*size, func() error {
		groups := overview.GroupSet{}
		groups.Add(overview.FailedMessage(d))
		shown := []any{groups.Sorted(), table.ForJSON(d.Headers), fields.Properties(fields.OfFailed(d)), sheet.OriginOf(d)}
		_, err := json.MarshalIndent(shown, "", "  ")
		return err
	})
	listed := 0
	for name, value := range fields.Flatten(fields.OfFailed(d).Headers) {
		listed += len(name) + len(value)
	}
	// A value can take one byte on the wire, and its path about 500 in the list.
	require.LessOrEqual(t, listed, 550*size, "the list of headers")
}

// checkBody returns the decoded body.
func checkBody(t *testing.T, d *ladder.Delivery) (text []byte) {
	t.Helper()
	requireAllocation(t, "decoding", decodingLimit(d.Body), func() error {
		text, _ = content.Text(d.ContentType, d.ContentEncoding, d.Body)
		return nil
	})
	// UTF-8 takes up to three bytes for two of UTF-16.
	require.LessOrEqual(t, len(text), max(len(d.Body), content.MaxBytes)*3/2, "the text")
	// A search can decompress twice, so only the limit for each step applies.
	requireAllocation(t, "a search", 2*decodingFactor*max(len(d.Body), content.MaxBytes), func() error {
		_, _ = content.Searchable(d.ContentType, d.ContentEncoding, d.Body)
		return nil
	})
	var indented []byte
	requireAllocation(t, "indenting", 50*len(text), func() error {
		indented = content.IndentJSON(text)
		return nil
	})
	require.LessOrEqual(t, len(indented), 9*len(text)+64<<10, "the indented text")
	return text
}

// decodingFactor allows for growing buffers, and for the conversion from UTF-16.
const decodingFactor = 20

// decodingLimit returns how many bytes may be allocated to decode a body.
func decodingLimit(body []byte) int {
	const maxDeflateRatio = 1032
	decompressed := min(maxDeflateRatio*int64(len(body)), content.MaxBytes)
	return decodingFactor * max(len(body), int(decompressed))
}

// requireAllocation fails if f fails, or allocates more than 1 MiB beyond the limit.
func requireAllocation(t *testing.T, what string, limit int, f func() error) {
	t.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := f()
	runtime.ReadMemStats(&after)
	require.NoError(t, err, what)
	require.LessOrEqual(t, after.TotalAlloc-before.TotalAlloc, uint64(limit)+1<<20, what)
}

// The target compresses bodies itself, because a mutation would only break their checksum.
const (
	uncompressed = iota
	gzipped
	deflated
)

func compressed(t *testing.T, compression uint8, body []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	var w io.WriteCloser
	switch compression {
	case gzipped:
		w = gzip.NewWriter(&out)
	case deflated:
		w = zlib.NewWriter(&out)
	default:
		return body
	}
	_, err := w.Write(body)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return out.Bytes()
}

// parseHeaders turns a JSON object into headers, so that mutations keep their structure.
func parseHeaders(text string) (amqp.Table, bool) {
	var object map[string]any
	if json.Unmarshal([]byte(text), &object) != nil {
		return nil, false
	}
	copied, err := new(table.Copier).Value(headerValue(object))
	headers, ok := copied.(amqp.Table)
	return headers, ok && err == nil
}

// headerValue converts a value of JSON. Objects with the keys $time, $decimal and $bytes stand for
// the types that JSON lacks.
func headerValue(value any) any {
	switch v := value.(type) {
	case float64:
		if whole := int64(v); float64(whole) == v {
			return whole
		}
	case []any:
		for i := range v {
			v[i] = headerValue(v[i])
		}
	case map[string]any:
		if seconds, ok := v["$time"].(float64); ok {
			return time.Unix(int64(seconds), 0)
		}
		if scale, ok := v["$decimal"].(float64); ok {
			return amqp.Decimal{Scale: uint8(scale), Value: 1250}
		}
		if text, ok := v["$bytes"].(string); ok {
			return []byte(text)
		}
		for name := range v {
			v[name] = headerValue(v[name])
		}
		return amqp.Table(v)
	}
	return value
}
