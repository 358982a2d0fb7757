package main

import (
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/redact"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// serverFlags repeat the flags that chose the broker and the database, for a suggested command.
// Each flag is followed by a space.
type serverFlags struct {
	broker, database string
	lacksPassword    bool // a password was left out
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
			repeated.broker += repeated.format(flag)
			repeated.database += repeated.format(flag)
		case "url", "management-url", "ca", "cert", "key", "failed-queues":
			repeated.broker += repeated.format(flag)
		case "database", "schema":
			repeated.database += repeated.format(flag)
		}
	}
	return repeated
}

// format returns a flag with its value, and notes if it has left out a password.
func (s *serverFlags) format(flag *kong.Flag) string {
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
			s.lacksPassword = s.lacksPassword || values[i] != value
			if !ok {
				return name + " <url> " // a shell refuses to run this placeholder
			}
		}
	}
	value := strings.Join(values, "")
	if isList {
		value = kong.JoinEscaped(values, ',')
	}
	if value == "" {
		return name + "= "
	}
	return suggest.Flag(name, value) + " "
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
	if !urlScheme.MatchString(text) {
		return settingsWithoutPassword(text)
	}
	u, err := url.Parse(text)
	if err != nil || redact.Mangled(text) || redact.Ambiguous(text) {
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
