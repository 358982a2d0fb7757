package main

import (
	"fmt"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// This file finds flags, variables and settings that have no effect or a surprising effect. No
// warning quotes the value of a flag, because the value can be a password.

// variables returns the environment by name.
func (line *commandLine) variables() map[string]string {
	variables := map[string]string{}
	for _, variable := range line.environment {
		name, value, _ := strings.Cut(variable, "=")
		if runtime.GOOS == "windows" {
			name = strings.ToUpper(name)
		}
		variables[name] = value
	}
	return variables
}

// fileSettings returns the settings of the configuration file, if there is one.
func (line *commandLine) fileSettings(files configCache) map[string]setting {
	settings, _ := parseConfig(files.texts[string(line.Config)]) // an invalid file would already have ended the command
	return settings
}

// warnings checks the arguments, the configuration file and the environment.
func (line *commandLine) warnings(parsed *kong.Context, files configCache) []string {
	variables := line.variables()
	settings := line.fileSettings(files)
	path := string(line.Config)
	_, exists := files.texts[path]
	all := slices.Concat(unknownVariableWarnings(parsed, variables), variableWarnings(parsed, variables, settings), flagWarnings(parsed))
	isConfig := func(flag *kong.Flag) bool { return flag.Name == "config" }
	isRequested := variables["LADDER_CONFIG"] != "" || slices.ContainsFunc(explicitFlags(parsed), isConfig)
	if isRequested && !exists {
		all = append(all, path+" does not exist, so no file is read")
	}
	for _, key := range sortedKeys(settings) {
		s := settings[key]
		if s.repeated {
			all = append(all, fmt.Sprintf("%s: line %d: the key %q occurs more than once, and only this last one counts", path, s.line, key))
		}
		if text, _ := s.value.(string); isQuotedOrPadded(key, text) {
			all = append(all, fmt.Sprintf("%s: line %d: %q %s", path, s.line, key, quotedOrPaddedWarning))
		}
	}
	if zone := unknownZone(variables); zone != "" {
		all = append(all, zone+", so times are in UTC")
	}
	return all
}

// unknownZone describes an invalid TZ, for which package time silently uses UTC, or returns "".
func unknownZone(variables map[string]string) string {
	if zone := variables["TZ"]; time.Local.String() == "UTC" && !utcZonePattern.MatchString(zone) {
		return fmt.Sprintf("TZ %.100q is not a time zone such as Europe/Berlin", zone)
	}
	return ""
}

// emptyOverride describes an empty variable that overrides the file's value of a flag, or returns "".
func emptyOverride(flag *kong.Flag, variables map[string]string, settings map[string]setting) string {
	set := setVariables(flag, variables)
	if len(set) == 0 || variables[set[0]] != "" || settings[flag.Name].value == nil {
		return ""
	}
	return fmt.Sprintf("%s is empty, and overrides %q of the file: unset it to use the file", set[0], flag.Name)
}

// setVariables returns the names of a flag's variables that are set. Only the first has an effect.
func setVariables(flag *kong.Flag, variables map[string]string) []string {
	return slices.DeleteFunc(slices.Clone(flag.Envs), func(name string) bool {
		_, ok := variables[name]
		return !ok
	})
}

var (
	utcZonePattern = regexp.MustCompile(`(?i)^:?(UTC|GMT|/etc/localtime)?[-+]?0*$`)
	// kubernetesVariablePattern matches the variables that Kubernetes sets in each pod for a
	// service. They begin with LADDER_ if the service is called ladder or ladder-ui.
	kubernetesVariablePattern = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_\w+)?)$`)
	// quotedOrPaddedPattern matches quotes or white space around a value or a list item.
	quotedOrPaddedPattern = regexp.MustCompile(`(^|,)[\s"'“”]|[\s"'“”](,|$)`)
)

const quotedOrPaddedWarning = "has quotes or white space around a value, which count as part of it"

// isQuotedOrPadded detects stray quotes or spaces. It exempts --database, where quotes can be
// valid, as in password='a b'.
func isQuotedOrPadded(flag, value string) bool {
	return flag != "database" && quotedOrPaddedPattern.MatchString(value)
}

// unknownVariableWarnings warns of LADDER_ variables that no command reads.
func unknownVariableWarnings(parsed *kong.Context, variables map[string]string) (all []string) {
	var known []string
	_ = kong.Visit(parsed.Model, func(node kong.Visitable, next kong.Next) error {
		if flag, ok := node.(*kong.Flag); ok {
			known = append(known, flag.Envs...)
		}
		return next(nil)
	})
	for _, name := range sortedKeys(variables) {
		hasOurPrefix := strings.HasPrefix(strings.ToUpper(name), "LADDER_")
		if hasOurPrefix && !slices.Contains(known, name) && !kubernetesVariablePattern.MatchString(name) {
			all = append(all, fmt.Sprintf("the variable %.100q has no effect: `ladder help settings` shows the names", name))
		}
	}
	return all
}

// variableWarnings warns of environment variables that override another setting by mistake, or that
// contain stray quotes or a line ending, typically from a .env file.
func variableWarnings(parsed *kong.Context, variables map[string]string, settings map[string]setting) (all []string) {
	explicit := explicitFlags(parsed)
	for _, flag := range parsed.Flags() {
		set := setVariables(flag, variables)
		if len(set) == 0 || slices.Contains(explicit, flag) {
			continue
		}
		name, other := set[0], set[len(set)-1]
		value := variables[name]
		switch override := emptyOverride(flag, variables, settings); {
		case variables[other] != value && variables[other] != "":
			all = append(all, fmt.Sprintf("%s has no effect, because %s is set too", other, name))
		case override != "":
			all = append(all, override)
		case isQuotedOrPadded(flag.Name, value):
			all = append(all, name+" "+quotedOrPaddedWarning)
		}
	}
	return all
}

// flagWarnings warns of single-value flags that are repeated, and of empty flags, which often come
// from an unset shell variable. The flags that all commands share are exempt, because users repeat
// or empty them on purpose to override a setting.
func flagWarnings(parsed *kong.Context) (all []string) {
	explicit := explicitFlags(parsed)
	for _, flag := range parsed.Flags() {
		first := slices.Index(explicit, flag)
		// The library replaces a zero value with its own default, which equals the flag's default.
		zeroMeansDefault := flag.Name == "schema" || flag.Name == "tolerance"
		switch {
		case zeroMeansDefault && flag.Target.IsZero():
			all = append(all, fmt.Sprintf("--%s is empty or zero, so it has its default, %s", flag.Name, flag.Default))
		case first < 0 || slices.Contains(parsed.Model.Flags, flag):
		case isEmpty(flag) && !flag.HasDefault && !flag.Required:
			all = append(all, fmt.Sprintf("--%s is empty, so it has no effect", flag.Name))
		case slices.Contains(explicit[first+1:], flag) && !flag.IsCumulative() && !flag.IsBool():
			all = append(all, fmt.Sprintf("--%s is given more than once, and only one value counts", flag.Name))
		}
	}
	return all
}

// explicitFlags returns the flags in the command's arguments, once for each occurrence.
func explicitFlags(parsed *kong.Context) (all []*kong.Flag) {
	for _, path := range parsed.Path {
		if path.Flag != nil && !path.Resolved {
			all = append(all, path.Flag)
		}
	}
	return all
}

func isEmpty(flag *kong.Flag) bool {
	kind := flag.Target.Kind()
	hasLength := kind == reflect.String || kind == reflect.Slice
	return hasLength && flag.Target.Len() == 0
}
