package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// filterFlags select failed or parked messages by text and time.
type filterFlags struct {
	Search *string `help:"Only messages with this text in their body, headers, identifiers, destination or reason. Letter case does not matter." placeholder:"TEXT"`
	Except *string `help:"Only messages without this text." placeholder:"TEXT"`
	Since  *string `help:"Only messages that last failed, or were due if parked, at this time or later: \"2026-12-24 09:00\" in this machine's zone, or 2h for two hours ago." placeholder:"TIME"`
	Until  *string `help:"Only messages before this time. A date alone includes that day." placeholder:"TIME"`
}

func (f filterFlags) isSet() bool { return f != filterFlags{} }

func (f filterFlags) filter() (ops.Filter, error) {
	for name, value := range map[string]*string{"search": f.Search, "except": f.Except, "since": f.Since, "until": f.Until} {
		if err := checkNotBlank(name, value); err != nil {
			return ops.Filter{}, err
		}
	}
	since, until, err := commandline.ParsePeriod(given(f.Since), given(f.Until), time.Local, time.Now())
	if err != nil {
		return ops.Filter{}, fmt.Errorf("%w: --%w", errUsage, err)
	}
	return ops.Filter{Text: given(f.Search), Except: given(f.Except), Since: since, Until: until}, nil
}

// checkNotBlank refuses a flag without text. An unset shell variable must not select everything.
func checkNotBlank(name string, value *string) error {
	if value != nil && strings.TrimSpace(*value) == "" {
		return fmt.Errorf("%w: --%s %q: must not be empty or only white space", errUsage, name, *value)
	}
	return nil
}

// filterInWords returns the conditions of a filter, each after a comma.
func filterInWords(f ops.Filter) string {
	const layout = time.DateTime + " -07:00"
	var text string
	if f.Text != "" {
		text += fmt.Sprintf(", with the text %q", f.Text)
	}
	if f.Except != "" {
		text += fmt.Sprintf(", without the text %q", f.Except)
	}
	if !f.Since.IsZero() {
		text += ", since " + f.Since.Format(layout)
	}
	if !f.Until.IsZero() {
		text += ", before " + f.Until.Format(layout)
	}
	return text
}
