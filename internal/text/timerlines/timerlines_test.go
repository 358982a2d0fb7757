package timerlines

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLinesMustBeUTF8(t *testing.T) {
	t.Parallel()
	read := func(input string) (lines []string, err error) {
		err = eachLine([]byte(input), func(number int, line []byte) error {
			lines = append(lines, fmt.Sprintf("%d %s", number, line))
			return nil
		})
		return lines, err
	}
	const clean = "{ü\u010a\u0a01}\n \n{😀}" // two characters contain the byte of a line feed
	windows := "\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n") + "\r\n\r\n"
	for _, text := range []string{clean, windows} {
		lines, err := read(text)
		require.NoError(t, err)
		assert.Equal(t, []string{"1 {ü\u010a\u0a01}", "3 {😀}"}, lines)
	}
	for _, damage := range []string{"\xfc", "\x00"} {
		_, err := read(clean + damage)
		require.ErrorContains(t, err, "line 3: the text is not UTF-8")
	}
}

// A program can raise MaxMessageBytes, and its timers must survive an export.
func TestALargeTimerIsRead(t *testing.T) {
	t.Parallel()
	large := Timer{Destination: "d", Key: "k", At: time.Now(), Body: make([]byte, 4<<20), MessageID: "0190f3a2-7b1c-7d3e-8f40-123456789abc"}
	var line strings.Builder
	require.NoError(t, Write(&line, large))
	read, err := readOne(line.String())
	require.NoError(t, err)
	assert.Len(t, read.Body, len(large.Body))

	_, err = readOne("[" + line.String())
	require.Error(t, err)
	assert.Less(t, len(err.Error()), 500, "the error does not repeat the line")
}

// A stored timer can have a value that a new one is refused for.
func TestOnlyAnExportedTimerLosesItsDeliveryTime(t *testing.T) {
	t.Parallel()
	const fields = `"key": "k", "at": "2100-01-01T00:00:00Z", "headers": {"x-opt-delivery-time": "1800000000", "a": "b"}`
	exported, err := readOne(`{"message_id": "0190f3a2-7b1c-7d3e-8f40-123456789abc", ` + fields + `}`)
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"a": "b"}, exported.Headers)
	typed, err := readOne(`{` + fields + `}`)
	require.NoError(t, err)
	assert.Contains(t, typed.Headers, "x-opt-delivery-time")
}

func readOne(line string) (one Timer, err error) {
	err = Read([]byte(line), "d", time.Now(), false, func(t Timer) error {
		one = t
		return nil
	})
	return one, err
}

func TestNumbersAsKeysAndJSONAsBodies(t *testing.T) {
	t.Parallel()
	const object = `{"z": 9007199254740993, "a": [1.10, "<\u00fc>"]}`
	for fields, want := range map[string][3]string{
		`"key": 42, "body": ` + object:                                    {"42", object, "application/json"},
		`"key": 9007199254740993, "body" : [ ] `:                          {"9007199254740993", "[ ]", "application/json"},
		`"key": -123456789012345678901234567890, "body": "{}"`:            {"-123456789012345678901234567890", "{}", ""},
		`"key": 0, "content_type": null, "body": {}`:                      {"0", "{}", "application/json"},
		`"key": "007", "content_type": "application/ld+json", "body": {}`: {"007", "{}", "application/ld+json"},
		`"key": 7, "body": {}, "content_type": "text/plain"`:              {"7", "{}", "text/plain"},
	} {
		got, err := readOne(`{"delay": ".5d", ` + fields + `}`)
		require.NoError(t, err)
		assert.Equal(t, want, [3]string{got.Key, string(got.Body), got.ContentType})
		assert.Equal(t, 12*time.Hour, got.Delay)
	}
	for fields, want := range map[string]string{
		`"key": 42.0`:                  "key 42.0: must be text in double quotes, or a whole number",
		`"key": 1e+21`:                 "key 1e+21: must be",
		`"key": true`:                  "key true: must be",
		`"key": [1]`:                   "key [1]: must be",
		`"key": null`:                  `"key" is missing`,
		`"Key": 1`:                     `unknown field "Key"`,
		`"key": 1, "body": 7`:          "body 7: must be text in double quotes, an object or an array",
		`"key": 1, "content_type": {}`: "content_type {}: must be text",
		`"key": 1, "at": 1798761600`:   "at 1798761600: must be text",
		`"key": 1, "delay": "1h"}` + "\n" + `{"key": "1"`: `the key "1" is also on line 1`,
	} {
		_, err := readOne(`{` + fields + `, "delay": "1h"}`)
		require.ErrorContains(t, err, want)
	}
}

func TestDeadlinesAreWrittenLikeDueTimes(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"2100-01-02 15:04", "2100-01-02", "2100-01-02T15:04:05.5+02:00"} {
		got, err := readOne(fmt.Sprintf(`{"key": 1, "at": %q, "deadline": %[1]q}`, text))
		require.NoError(t, err)
		assert.Equal(t, got.At, got.Deadline)
	}
	for value, want := range map[string]string{
		`"01/02/2100"`:           "deadline .*is ambiguous",
		`1798761600`:             "deadline 1798761600: must be text",
		`"0001-01-01T00:00:00Z"`: "deadline .*is in the past",
	} {
		_, err := readOne(`{"key": 1, "delay": "1h", "deadline": ` + value + `}`)
		assert.Regexp(t, want, err)
	}
}

func TestOnlyTheKeyOfAnUndelayedMessageCanBeRepeated(t *testing.T) {
	t.Parallel()
	const undelayed, delayed = `{"key": 1, "delay": "0s"}` + "\n", `{"key": 1, "delay": "1h"}` + "\n"
	read := func(input string, ifAbsent bool) error {
		return Read([]byte(input), "d", time.Now(), ifAbsent, func(Timer) error { return nil })
	}
	require.NoError(t, read(undelayed+undelayed+delayed, false))
	require.ErrorContains(t, read(undelayed+delayed+undelayed, false), `line 3: the key "1" is also on line 2`)
	require.ErrorContains(t, read(undelayed+undelayed, true), "also on line 1")
}

// textOf returns the text of a string or null, and other values as they are written.
func textOf(value json.RawMessage) (text string) {
	if json.Unmarshal(value, &text) != nil {
		return string(value)
	}
	return text
}

func FuzzRead(f *testing.F) {
	f.Add(Example + "\r\n\n" + `{"key": "b", "at": "2027-01-02 15:04", "content_type": null, "headers": {"a": "\ud83d\ude00"}}`)
	f.Add(Example + "\n" + Example)
	f.Add(`{"key": "a", "delay": "0s", "deadline": "2027-01-02 15:04"}` + "\n" + `{"key": "a", "delay": "1h", "deadline": null}`)
	f.Add(`{"key": "a", "at": "2027-01-02", "deadline": "0001-01-01T00:00:00Z"}`)
	f.Add(`{"key": 9007199254740993, "delay": ".5d", "body": {"id": [7]}}`)
	f.Add(`{"key": "\ud83d", "at": "2027-01-02T15:04:05Z"}`)
	now := time.Date(2026, 12, 24, 9, 0, 0, 0, time.FixedZone("", 3600))
	f.Fuzz(func(t *testing.T, input string) {
		read := func(input string) (all []Timer, err error) {
			err = Read([]byte(input), "d", now, false, func(line Timer) error {
				all = append(all, line)
				return nil
			})
			return all, err
		}
		all, err := read(input)
		if err != nil {
			if text := err.Error(); !strings.HasPrefix(text, "line ") && !strings.HasPrefix(text, "the input has no timers") {
				t.Fatalf("the error names no line: %v", err)
			}
			return
		}
		require.NotEmpty(t, all)
		keys := map[string]bool{"": true}
		for _, line := range all {
			if line.IsExported() {
				continue
			}
			require.False(t, keys[line.Key], "the key is empty, or a waiting timer has it")
			keys[line.Key] = line.Delay > 0 || !line.At.IsZero()
			require.True(t, line.Deadline.IsZero() || !line.Deadline.Before(now), line)
			require.True(t, line.At.IsZero() && line.Delay >= 0 || line.Delay == 0 && !line.At.Before(now), line)
			require.True(t, utf8.ValidString(line.Key), line)
			var standard struct {
				Key, Body json.RawMessage
				Encoded   string `json:"body_base64"`
			}
			if json.Unmarshal([]byte(input), &standard) == nil && standard.Encoded == "" { // the input is one line in UTF-8
				require.Equal(t, [2]string{textOf(standard.Key), textOf(standard.Body)}, [2]string{line.Key, string(line.Body)})
			}
		}
	})
}
