package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
)

// defaultConfig is read if it exists. Any other file must exist.
const defaultConfig = "ladder.json"

// A configFlag is the path of a file with general flags.
type configFlag string

// BeforeResolve reads the file, before kong sets flags that are not on the command line.
func (configFlag) BeforeResolve(ctx *kong.Context, trace *kong.Path) error {
	path := fmt.Sprint(ctx.FlagValue(trace.Flag))
	text, err := os.ReadFile(path) //nolint:gosec // G304: the user says which
	if path == defaultConfig && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	file := configFile{path: path}
	if err := json.Unmarshal(text, &file.values); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	delete(file.values, "layout") // a key of early versions; both of their layouts work without it
	ctx.AddResolver(file)
	return nil
}

// A configFile has the values of general flags, by name. Unlike kong's own resolver for JSON, it
// refuses unknown keys, and flags of single commands such as "yes".
type configFile struct {
	path   string
	values map[string]any
}

// Validate returns an error for keys that are not general flags.
func (f configFile) Validate(app *kong.Application) error {
	var names []string
	for _, flag := range app.Flags {
		if len(flag.Envs) > 0 && flag.Name != "config" {
			names = append(names, flag.Name)
		}
	}
	for _, key := range sortedKeys(f.values) {
		if !slices.Contains(names, key) {
			return fmt.Errorf("%s: unknown key %q: must be one of %s", f.path, key, strings.Join(names, ", "))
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
	value := f.values[flag.Name]
	if number, ok := value.(float64); ok {
		return strconv.FormatFloat(number, 'f', -1, 64), nil // kong would round it
	}
	return value, nil
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
