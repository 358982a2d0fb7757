package main

import (
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/redact"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// serverFlags repeat the flags that chose the broker and the database, for a suggested command.
type serverFlags struct{ broker, database repeatedFlags }

type repeatedFlags struct {
	text          string // each flag is followed by a space
	lacksPassword bool
}

// repeatServerFlags takes only the flags of the command line. The variables and the file also apply
// to the user's next command.
func repeatServerFlags(parsed *kong.Context) (repeated serverFlags) {
	explicit := explicitFlags(parsed)
	for _, flag := range parsed.Flags() {
		if !slices.Contains(explicit, flag) {
			continue
		}
		switch flag.Name {
		case "config":
			repeated.broker.add(flag)
			repeated.database.add(flag)
		case "url", "management-url", "ca", "cert", "key", "failed-queues":
			repeated.broker.add(flag)
		case "database", "schema":
			repeated.database.add(flag)
		}
	}
	return repeated
}

// lackPassword reports whether the commands of a place need a password that was left out.
func (s serverFlags) lackPassword(place overview.Place) bool {
	if slices.Contains([]overview.PlaceKind{overview.Timers, overview.Outbox, overview.Schedules}, place.Kind) {
		return s.database.lacksPassword
	}
	return s.broker.lacksPassword
}

func (r *repeatedFlags) add(flag *kong.Flag) {
	text, lacksPassword := formatWithoutPassword(flag)
	r.text += text + " "
	r.lacksPassword = r.lacksPassword || lacksPassword
}

// formatWithoutPassword returns a flag with its value, and whether it has left out a password.
func formatWithoutPassword(flag *kong.Flag) (_ string, lacksPassword bool) {
	name := "--" + flag.Name
	values, isList := reflect.TypeAssert[[]string](flag.Target)
	if !isList {
		values = []string{flag.Target.String()}
	}
	values = slices.Clone(values)
	if slices.Contains([]string{"url", "management-url", "database"}, flag.Name) {
		for i, value := range values {
			var ok bool
			values[i], ok = withoutPassword(value)
			lacksPassword = lacksPassword || values[i] != value
			if !ok {
				return name + " <url>", true // a shell refuses to run this placeholder
			}
		}
	}
	value := strings.Join(values, "")
	if isList {
		value = kong.JoinEscaped(values, ',')
	}
	if value == "" {
		return name + "=", lacksPassword
	}
	return suggest.Flag(name, value), lacksPassword
}

var (
	urlScheme = regexp.MustCompile(`^\w+://`)
	// secretName matches a setting such as PostgreSQL's password and sslpassword.
	secretName = regexp.MustCompile(`(?i)pass(word|wd)|pwd|secret|token`)
	// databaseSetting matches one key=value of a connection string. Its group is the key.
	databaseSetting = regexp.MustCompile(`(?s)\s*([^\s=]+)\s*=\s*(?:'(?:\\.|[^'\\])*'|(?:\\.|[^\s\\])*)\s*`)
)

// withoutPassword removes the passwords from a URL or a connection string of PostgreSQL. The result
// is not ok if a password could hide in another part of the text.
func withoutPassword(text string) (_ string, ok bool) {
	if urlScheme.MatchString(text) {
		text, ok = urlWithoutPassword(text)
	} else {
		text, ok = settingsWithoutPassword(text)
	}
	if !ok || passwordInSetting.MatchString(text) {
		return "", false
	}
	return text, true
}

func urlWithoutPassword(text string) (_ string, ok bool) {
	u, err := url.Parse(text)
	if err != nil || redact.Ambiguous(text) {
		return "", false
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil || strings.Contains(text, "#") {
		return "", false
	}
	if _, hasPassword := u.User.Password(); hasPassword {
		u.User = url.User(u.User.Username())
	}
	for name := range query {
		if secretName.MatchString(name) {
			query.Del(name)
			u.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20") // PostgreSQL keeps a +
		}
	}
	return u.String(), true
}

func settingsWithoutPassword(text string) (_ string, ok bool) {
	if databaseSetting.ReplaceAllString(text, "") != "" || strings.Contains(text, "://") {
		return "", false
	}
	return databaseSetting.ReplaceAllStringFunc(text, func(setting string) string {
		if secretName.MatchString(databaseSetting.FindStringSubmatch(setting)[1]) {
			return ""
		}
		return setting
	}), true
}
