package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCompleteAnExport(t *testing.T) {
	t.Parallel()
	const export = `{"unknown": [18446744073709551617, 1.0, "ü<😀"], "exchanges": [],
"queues": [{"vhost": "a", "name": "q", "arguments": []}, {"vhost": "b", "name": "q"}], "bindings": [
{"vhost": "a", "source": "amq.topic", "destination": "q", "destination_type": "queue"},
{"vhost": "a", "source": "shop.3x1s.unroutable", "destination": "q", "destination_type": "queue"},
{"vhost": "b", "source": "shop.3x1s.unroutable", "destination": "q", "destination_type": "queue"}]}`
	complete := func(text string) ran { return commandWith(t, text, "definitions", "--complete", "-") }
	want := complete(export)
	require.Equal(t, ran{0, want.out, "Added 2 internal exchanges.\n"}, want)
	assert.Contains(t, want.out, "18446744073709551617,\n    1.0,\n    \"ü<😀\"")
	assert.Equal(t, ran{0, want.out, "Added 0 internal exchanges.\n"}, complete(want.out))

	windows := "\ufeff" + strings.ReplaceAll(export+"\n", "\n", "\r\n")
	assert.Equal(t, want, complete(windows))
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		wide, err := binary.Append(nil, order, utf16.Encode([]rune(windows)))
		require.NoError(t, err)
		assert.Equal(t, want, complete(string(wide)))
	}

	r := complete(strings.Replace(export, "amq.topic", "shop.unroutable", 1))
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.err, `exchange "shop.unroutable" in virtual host "a"`)
	assert.NotEmpty(t, r.out)
	assert.Contains(t, complete("\n"+strings.Replace(export, `"q"}]`, `"q"},]`, 1)).err, "line 3: invalid character ']'")
	for _, wrong := range []string{"", "null", "[]", `{"error": "not_authorized"}`, export[:99], strings.Replace(export, "ü", "\xfc", 1)} {
		r := complete(wrong)
		assert.Equal(t, ran{exitUsage, "", r.err}, r, wrong)
	}
}

func TestCompleteDropsBindingsOfTransientObjects(t *testing.T) {
	t.Parallel()
	binding := func(source, kind, destination string) string {
		return fmt.Sprintf(`{"source": %q, "destination": %q, "destination_type": %q}`, source, destination, kind)
	}
	complete := func(bindings ...string) ran {
		return commandWith(t, `{"bindings": [ `+strings.Join(bindings, " , ")+` ], "queues": [{"name": "q"}, {"name": "l.3x1s.canary-b"}],
"exchanges": [{"name": "l.3x1s.echo"}, {"name": "l.3x1s.delivery"}]}`, "definitions", "--complete", "-")
	}
	kept := binding("l.3x1s.delivery", "queue", "l.3x1s.canary-b")
	none, twice := complete(), complete(kept, kept)
	assert.Equal(t, 2, strings.Count(twice.out, `"source"`))
	for _, dropped := range []string{
		binding("l.3x1s.echo", "queue", "l.3x1s.echo-ABCDEFGHIJKLMNOPQRSTUVW234"),
		binding("l.3x1s.delivery", "queue", "l.3x1s.canary-a"),
		binding("nsb.v2.delay-delivery", "queue", "nsb.v2.canary-a"),
		binding("l.3x1s.delivery", "queue", "amq.gen-JzTY20BRgKO"),
		binding("l.3x1s.ladder-replay-ABCDEFGHIJ", "queue", "q"),
		binding("l.3x1s.level-paused.q", "exchange", "l.3x1s.pause-note.q"),
	} {
		r := complete(dropped, dropped)
		assert.Equal(t, ran{0, none.out, r.err}, r)
		assert.Contains(t, r.err, "Dropped the bindings")
		assert.Equal(t, twice.out, complete(dropped, kept, dropped, dropped, kept, dropped).out)
	}
	for _, missing := range []string{
		binding("l.3x1s.delivery", "queue", "mailer"), binding("amq.topic", "queue", "amq.gen-JzTY20BRgKO"), binding("l.3x1s.echo", "queue", "l.3x1s.echo-rate.q"),
	} {
		r := complete(missing)
		assert.Equal(t, exitNegative, r.code, missing)
		assert.Contains(t, r.out, `"source"`)
	}
}

// The command reads such a file in one part, and prints it in several.
func TestCompleteALargeFile(t *testing.T) {
	t.Parallel()
	export := `{"exchanges":[],"a\"],":{"exchanges":[{},[ ],-1e3,true,"\\"]},"text":"` + strings.Repeat("€", 100_000) + `"}` + "\n"
	path := filepath.Join(t.TempDir(), "export.json")
	require.NoError(t, os.WriteFile(path, []byte(export), 0o600))
	var want bytes.Buffer
	require.NoError(t, json.Indent(&want, []byte(export), "", "  "))
	assert.Equal(t, want.String(), command(t, "definitions", "--complete", path).out)
}

func TestCompleteIndentsOnlyTenLevels(t *testing.T) {
	t.Parallel()
	nested := func(depth int) string { return strings.Repeat("[", depth) + "1,2" + strings.Repeat("]", depth) }
	export := func(value string) []byte { return []byte(`{"exchanges":[],"note":` + value + "}\n") }
	var want bytes.Buffer
	require.NoError(t, json.Indent(&want, export(nested(9)), "", "  "))
	assert.Equal(t, want.String(), commandWith(t, string(export(nested(9))), "definitions", "--complete", "-").out)

	r := commandWith(t, string(export(nested(9000))), "definitions", "--complete", "-")
	require.Less(t, len(r.out), len(nested(9000))+1000)
	assert.Equal(t, strings.TrimSpace(string(export(nested(9000)))), strings.Join(strings.Fields(r.out), ""))
}
