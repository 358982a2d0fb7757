package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// zeros is an input of this many bytes.
type zeros int

func (z *zeros) Read(into []byte) (int, error) {
	if *z <= 0 {
		return 0, os.ErrClosed
	}
	*z -= zeros(len(into))
	clear(into)
	return len(into), nil
}

func TestInputsHaveLimits(t *testing.T) {
	t.Parallel()
	large := filepath.Join(t.TempDir(), "large")
	require.NoError(t, os.WriteFile(large, nil, 0o600))
	require.NoError(t, os.Truncate(large, 257<<20)) // it takes no room
	for line, want := range map[string]ran{
		"--config FILE explain 1s":                   {code: exitUsage, err: "large: must have at most 1 MiB"},
		"--ca FILE inspect":                          {code: exitUsage, err: "--ca FILE: must have at most 16 MiB"},
		"--cert FILE --key main.go inspect":          {code: exitUsage, err: "--cert FILE: must have at most 16 MiB"},
		"--cert main.go --key FILE inspect":          {code: exitUsage, err: "--key FILE: must have at most 16 MiB"},
		"publish a 1s --body-file FILE":              {code: exitFailed, err: "the body must have at most 16 MiB"},
		"publish a 1s":                               {code: exitFailed, err: "the body must have at most 16 MiB"},
		"failed replay q --message-id=m --body FILE": {code: exitUsage, err: "must have at most 16 MiB"},
		"failed replay q --message-id=m --body -":    {code: exitUsage, err: "must have at most 16 MiB"},
		"definitions --complete FILE":                {code: exitUsage, err: "must have at most 256 MiB"},
	} {
		arguments := strings.Fields(line)
		for i := range arguments {
			arguments[i] = strings.ReplaceAll(arguments[i], "FILE", large)
		}
		var out bytes.Buffer
		assert.Equal(t, want.code, run(t.Context(), arguments, streams{new(zeros(64 << 20)), &out, &out}), line)
		assert.Contains(t, out.String(), strings.ReplaceAll(want.err, "FILE", large), line)
	}
}

func TestInputsAtTheirLimits(t *testing.T) {
	t.Parallel()
	largest := "{" + strings.Repeat(" ", maxConfigBytes-2) + "}"
	assert.Equal(t, exitOK, withConfig(t, largest).code)
	assert.Equal(t, exitUsage, withConfig(t, largest+" ").code)
	assert.Contains(t, withConfig(t, `{"failed-queues": "`+strings.Repeat("a", maxSettingBytes+1)+`"}`).err, `line 1: "failed-queues" must have at most 32 KiB`)
	text, err := readAll(strings.NewReader(largest), maxConfigBytes)
	require.NoError(t, err)
	assert.Equal(t, largest, string(text))
	_, err = readAll(strings.NewReader(largest+" "), maxConfigBytes)
	require.EqualError(t, err, "must have at most 1 MiB")
}

func TestLongArgumentsAreCutInErrors(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("é", 5000)
	for _, arguments := range [][]string{
		{long}, {"pause", long}, {"definitions", "--consumer", long}, {"explain", long}, {"explain", "1s", "--slack", long},
	} {
		r := command(t, arguments...)
		assert.Equal(t, exitUsage, r.code)
		assert.Less(t, len(r.err), 1100, r.err[:50])
		assert.NotContains(t, r.err, "\ufffd")
	}
}

func TestDecodeText(t *testing.T) {
	t.Parallel()
	for file, want := range map[string]string{
		"":                                 "",
		"ü\r\n\ufffd":                      "ü\r\n\ufffd",
		"\ufeffü\ufffd":                    "ü\ufffd",
		"\xff\xfe\xfc\x00\x3d\xd8\x00\xde": "ü😀",
		"\xfe\xff\x00\xfc\xd8\x3d\xde\x00": "ü😀",
		"\xff\xfe\xfd\xff":                 "\ufffd",
	} {
		text, err := decodeText([]byte(file))
		require.NoError(t, err, "%q", file)
		assert.Equal(t, want, string(text))
	}
	for name, file := range map[string]string{
		"Windows-1252":              "\nM\xfcller",
		"Windows-1252 after a mark": "\ufeff\nM\xfcller",
		"UTF-16 without a mark":     "\n\x00{\x00}\x00",
		"a zero in UTF-16":          "\xff\xfe\n\x00\x00\x00",
	} {
		_, err := decodeText([]byte(file))
		require.EqualError(t, err, "line 2: the text is not UTF-8: save the file as UTF-8", name)
	}
}
