package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// This file finds the input with which a command would change something other than what was meant.
// A command that only reads gets a warning instead; see warnings.go.

// checkUTF8 refuses an argument that is not UTF-8. kong would replace its bytes, and the result
// could be another customer's key.
func checkUTF8(arguments []string) error {
	for _, argument := range arguments {
		if !utf8.ValidString(argument) {
			return fmt.Errorf(`the argument %.100q is not UTF-8. If it is a customer key, write it in quotes as the lists show it, such as '"M\xfcller"'`,
				redactPasswords(argument, true))
		}
	}
	return nil
}

// onlyReads reports whether the selected command leaves messages, queues and timers as they are.
func onlyReads(parsed *kong.Context) bool {
	switch c := parsed.Selected().Target.Interface().(type) {
	case statusCommand, inspectCommand, verifyCommand, canaryCommand, findCommand:
	case failedListCommand, failedShowCommand, parkingListCommand, parkingShowCommand, stoppedListCommand, stoppedShowCommand:
	case retriesListCommand, retriesCountCommand, retriesHoldsCommand, historyCommand, actionsCommand:
	case timersListCommand, timersSchedulesCommand, timersExplainCommand:
	case explainCommand, definitionsCommand, permissionsCommand, alertsCommand, dashboardCommand, completionCommand, helpCommand:
	case parkingPolicyCommand:
		return !c.Apply && !c.Remove
	case uiCommand:
		return c.ReadOnly
	default:
		return false
	}
	return true
}

// flagsThatMayBeEmpty have no other way to say "none". An operator needs that to work without a
// configured API that is down, or to change timers without the broker.
var flagsThatMayBeEmpty = []string{"url", "management-url", "content-type"}

// checkMistakes returns an error if a command that changes something has an empty flag, an empty
// variable that overrides the file, or a local time in an unknown zone.
func (line *commandLine) checkMistakes(parsed *kong.Context, files configCache) error {
	if onlyReads(parsed) {
		return nil
	}
	variables := line.variables()
	settings := line.fileSettings(files)
	explicit := explicitFlags(parsed)
	for _, flag := range parsed.Flags() {
		if slices.Contains(explicit, flag) {
			if hasEmptyValue(flag) && !slices.Contains(flagsThatMayBeEmpty, flag.Name) {
				return fmt.Errorf(`--%s "": must not be empty: give it a value, or leave it out`, flag.Name)
			}
		} else if text := emptyOverride(flag, variables, settings); text != "" {
			return errors.New(text)
		}
	}
	if zone := unknownZone(variables); zone != "" {
		if i := slices.IndexFunc(explicit, hasLocalTime); i >= 0 {
			return localTimeError(zone, "--"+explicit[i].Name)
		}
	}
	return nil
}

func localTimeError(unknownZone, name string) error {
	return fmt.Errorf("%s, but %s has a local time: correct TZ, or end the time with an offset such as +01:00", unknownZone, name)
}

// hasEmptyValue reports whether a flag, or one of its repetitions, is empty. A command checks its
// optional texts itself, because an empty body or name has a meaning. An empty queue type has none.
func hasEmptyValue(flag *kong.Flag) bool {
	switch value := flag.Target.Interface().(type) {
	case []string:
		return len(value) == 0 || slices.Contains(value, "")
	case *string:
		return *value == "" && strings.HasSuffix(flag.Name, "queue-type")
	}
	return isEmpty(flag)
}

// timePlaceholder marks the flags that take a time.
const timePlaceholder = "TIME"

// hasLocalTime reports whether a flag has a time whose meaning depends on this machine's zone.
func hasLocalTime(flag *kong.Flag) bool {
	switch value := flag.Target.Interface().(type) {
	case timeFlag:
		return time.Time(value).Location() == time.Local
	case []string:
		return flag.PlaceHolder == timePlaceholder && slices.ContainsFunc(value, isLocalTime)
	}
	return false
}

func isLocalTime(text string) bool {
	at, _, err := commandline.ParseComingPeriod(text, "", time.Local, time.Now().UTC())
	return err == nil && at.Location() == time.Local
}
