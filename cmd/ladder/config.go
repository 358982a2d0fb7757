package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/text/content"
)

// defaultConfig is the default of --config. If this file is missing, that is not an error.
const defaultConfig = "ladder.json"

// A configFlag is the value of --config: the path of a JSON file that sets the general flags, which
// all commands share.
type configFlag string

// A configCache holds the contents of configuration files by path. It is needed because --config is
// resolved more than once, and a pipe can be read only once.
type configCache struct {
	texts map[string][]byte
	done  <-chan struct{} // closed by an interrupt
}

func (r configCache) read(path string) (text []byte, err error) {
	text, known := r.texts[path]
	if !known {
		if text, err = readFile(r.done, path, maxConfigBytes); err == nil {
			r.texts[path] = text
		}
	}
	return text, err
}

// BeforeResolve is a kong hook. It loads the file, which then supplies flags that were not given.
func (configFlag) BeforeResolve(ctx *kong.Context, trace *kong.Path, files configCache) error {
	path := fmt.Sprint(ctx.FlagValue(trace.Flag))
	if path == "" {
		return errors.New(`--config or LADDER_CONFIG is empty: name a file, or leave the setting out`)
	}
	text, err := files.read(path)
	if path == defaultConfig && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if errors.As(err, new(tooLargeError)) {
		return fmt.Errorf("%s: %w", path, err)
	}
	if err != nil {
		return err
	}
	file := configFile{path: path}
	if file.settings, err = parseConfig(text); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	delete(file.settings, "layout") // ignore this obsolete key, so that old files stay valid
	ctx.AddResolver(file)
	return nil
}

// A configFile is a kong resolver that takes the values of general flags from a file. Unlike kong's
// own JSON resolver, it rejects unknown keys and command-specific flags such as "yes".
type configFile struct {
	path     string
	settings map[string]setting
}

// Validate returns an error for keys that are not general flags.
func (f configFile) Validate(app *kong.Application) error {
	var names []string
	for _, flag := range app.Flags {
		if len(flag.Envs) > 0 && flag.Name != "config" {
			names = append(names, flag.Name)
		}
	}
	for _, key := range sortedKeys(f.settings) {
		if !slices.Contains(names, key) {
			return fmt.Errorf("%s: line %d: unknown key %.100q: must be one of %s", f.path, f.settings[key].line, key, strings.Join(names, ", "))
		}
	}
	return nil
}

// Resolve returns the file's value for a flag. The value is nil if the file does not set the flag,
// or if an environment variable overrides the file.
func (f configFile) Resolve(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	for _, name := range flag.Envs {
		if _, ok := os.LookupEnv(name); ok {
			return nil, nil //nolint:nilnil // kong's way to say that there is none
		}
	}
	s := f.settings[flag.Name]
	if number, ok := s.value.(float64); ok {
		s.value = s.raw // formatting the float would turn a name such as 1.10 into 1.1
		if flag.Target.Type() == reflect.TypeFor[*int]() {
			// Pass the number as text, so that 20.0 is accepted and 20.5 is rejected. kong would
			// round a float.
			s.value = strconv.FormatFloat(number, 'f', -1, 64)
		}
	}
	// A flag without an environment variable is command-specific, and Validate rejects its key.
	if s.value == nil || len(flag.Envs) == 0 {
		return nil, nil //nolint:nilnil // as above
	}
	if err := checkSetting(flag, s.value); err != nil {
		return nil, fmt.Errorf("%s: line %d: %w", f.path, s.line, err)
	}
	return s.value, nil
}

// checkSetting returns an error if value is invalid for flag. kong checks this too, but its error
// has no line number and quotes the value, which can be a password.
func checkSetting(flag *kong.Flag, value any) error {
	text, isText := value.(string)
	if len(text) > maxSettingBytes {
		return fmt.Errorf("%q must have at most %d KiB", flag.Name, maxSettingBytes>>10)
	}
	trial := *flag.Value
	err := trial.Parse(kong.Scan().PushTyped(value, kong.FlagValueToken), reflect.New(flag.Target.Type()).Elem())
	switch isFile := flag.Tag.Type == "existingfile"; {
	case flag.Enum != "" && !flag.EnumMap()[text]:
		return fmt.Errorf("%q must be one of %s", flag.Name, strings.Join(flag.EnumSlice(), ", "))
	case err == nil:
		return nil
	case isFile && strings.ContainsFunc(text, unicode.IsControl): // JSON reads the \t in "C:\temp" as a tab
		return errors.New(backslashHint)
	case isFile && isText:
		return err
	}
	want := "text in double quotes"
	switch flag.Target.Interface().(type) {
	case bool:
		want = "true or false"
	case *int:
		want = "a whole number"
	case *duration, time.Duration:
		want = `a duration such as "30s"`
	case *holdingLimit:
		want = `a duration such as "30s", or "off"`
	case []string:
		want = `a list such as ["a", "b"]`
	}
	return fmt.Errorf("%q must be %s", flag.Name, want)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// A setting is a value of the configuration file.
type setting struct {
	value    any
	raw      string // the JSON text of the value
	line     int    // the line number of the key
	repeated bool   // an earlier line has the same key
}

const (
	jsonSpace     = " \t\r\n"
	configExample = `{"levels": 20}`
	backslashHint = `write a backslash as \\, or use / in a path`
)

// parseConfig returns the settings of a file by key. An error names the line and the cause, but
// never quotes a value, which could be a password.
func parseConfig(file []byte) (map[string]setting, error) {
	text, err := decodeText(file)
	if err != nil {
		return nil, err
	}
	text = bytes.TrimRight(text, jsonSpace)
	if !json.Valid(text) {
		offset, cause := findSyntaxError(string(text))
		return nil, fmt.Errorf("line %d: %s", content.Line(text, offset), cause)
	}
	d := json.NewDecoder(bytes.NewReader(text))
	line := 1
	counted := 0
	next := func() (json.Token, error) {
		token, err := d.Token()
		line += bytes.Count(text[counted:d.InputOffset()], []byte("\n"))
		counted = int(d.InputOffset())
		return token, err
	}
	first, err := next()
	isObjectOrNull := first == json.Delim('{') || first == nil
	if err != nil || !isObjectOrNull {
		return nil, fmt.Errorf("line %d: the file must have an object such as %s, not an array or a single value", line, configExample)
	}
	settings := map[string]setting{}
	for d.More() {
		token, _ := next() // cannot fail, because the text is valid JSON
		key, _ := token.(string)
		s := setting{line: line}
		var written json.RawMessage
		if d.Decode(&written) != nil || json.Unmarshal(written, &s.value) != nil {
			return nil, fmt.Errorf("line %d: the number is too large", line)
		}
		s.raw = string(written)
		_, s.repeated = settings[key]
		settings[key] = s // the last duplicate wins; an error would break existing files
	}
	return settings, nil
}

var (
	// endsOutsideString matches a prefix of a JSON text in which every string is closed.
	endsOutsideString = regexp.MustCompile(`^(?:[^"]|"(?:[^"\\]|\\.)*")*$`)
	// endsWithKey matches a prefix of a JSON text whose last token is an object key.
	endsWithKey = regexp.MustCompile(`[{,]\s*"[\w-]*"$`)
)

// findSyntaxError returns the offset at which text stops being valid JSON, and advice for the user.
func findSyntaxError(text string) (offset int, cause string) {
	const otherQuotes = "'`‘’‚“”„«»"
	// Append a NUL byte, so that the error for a truncated text has the offset len(text).
	err := json.Unmarshal([]byte(text+"\x00"), new(json.RawMessage))
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		offset = min(max(int(syntax.Offset)-1, 0), len(text))
	}
	// The error points at the last byte of a wrong character.
	for offset > 0 && offset < len(text) && !utf8.RuneStart(text[offset]) {
		offset--
	}
	before := strings.TrimRight(text[:offset], jsonSpace)
	r, _ := utf8.DecodeRuneInString(text[offset:])
	inString := !endsOutsideString.MatchString(text[:offset])
	switch {
	case text == "":
		return 0, "the file is empty: delete it, or write an object such as " + configExample
	case inString && strings.ContainsAny(before[strings.LastIndex(before, `"`):], "”“"),
		!inString && strings.ContainsRune(otherQuotes, r):
		return offset, `use straight double quotes, as in "name"`
	case offset == len(text):
		return offset, "unexpected end: a closing quote, bracket or brace is missing"
	case inString && unicode.IsControl(r):
		return offset, "a closing quote is missing, or the text has a tab or a line break"
	case inString:
		return offset, backslashHint
	case r == '/' || r == '#':
		return offset, "JSON has no comments: remove it"
	case !strings.ContainsRune(jsonSpace, r) && !unicode.IsPrint(r):
		return offset, fmt.Sprintf("replace the invisible character %U by a space", r)
	case json.Valid([]byte(before)):
		return offset, "the file must end after the closing brace"
	case strings.HasSuffix(before, ",") && strings.ContainsRune("}],", r):
		return len(before), "remove the comma: no value follows it"
	case endsWithKey.MatchString(before) && json.Valid([]byte(before+":0}")):
		return offset, "a colon must follow the key"
	case r == '"' || r == ';':
		return len(before), "a comma is missing after the value"
	case strings.ContainsRune("}],", r):
		return offset, "a value is missing or incomplete, or the brackets do not match"
	}
	return offset, `keys and text need double quotes, and a quote inside them is written as \"`
}
