package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/alecthomas/kong"
)

// defaultConfig is the only configuration file that may be missing without an error.
const defaultConfig = "ladder.json"

// A configFlag is the value of --config: the path of a JSON file that sets the general flags, which
// all commands share.
type configFlag string

// A configCache holds the contents of configuration files by path. --config is resolved more than
// once, but it can name a pipe, which can be read only once.
type configCache map[string][]byte

func (r configCache) read(path string) (text []byte, err error) {
	text, known := r[path]
	if !known {
		if text, err = readFile(path, maxConfigBytes); err == nil {
			r[path] = text
		}
	}
	return text, err
}

// BeforeResolve reads the file, before kong sets flags that are not on the command line.
func (configFlag) BeforeResolve(ctx *kong.Context, trace *kong.Path, files configCache) error {
	path := fmt.Sprint(ctx.FlagValue(trace.Flag))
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

// Resolve returns the value of a flag. It returns nil if the file does not have the flag, or if the
// environment overrides it.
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
	if s.value == nil || len(flag.Envs) == 0 { // only general flags have variables; Validate rejects the rest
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
	case []string:
		want = `a list such as ["a", "b"]`
	}
	return fmt.Errorf("%q must be %s", flag.Name, want)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
