// Package redact keeps the passwords of malformed URLs out of errors and logs. A parser can mistake
// such a password for the host or the path, and error messages quote those parts.
package redact

import (
	"context"
	"errors"
	"net"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// Address is printed in place of the host and the path of a URL that is [Ambiguous].
const Address = "(address hidden: write each @ and / in the URL's password, and each later @, as %40 and %2F)"

const passwordSetting = `(?i:password|pwd)\s*=`

var (
	urlList = regexp.MustCompile(`(?is)amqps?://.*amqps?://|https?://.*https?://`)
	// credentials matches text that looks like "user:password@host" or "password=". An @ alone is
	// not enough, because the name of a virtual host or a database can contain an @.
	credentials = regexp.MustCompile(`(?s):.*@|@.*[:/]|` + passwordSetting)
	// User names need a narrower pattern, because IAM:me@example.com is a valid user name.
	credentialsInUserName = regexp.MustCompile(`:/|` + passwordSetting)
	atSignInQueryKey      = regexp.MustCompile(`(^|&)[^=]*@`)
	hostName              = regexp.MustCompile(`^[\pL\pM\pN_.-]*$|^[[:xdigit:]]*:[[:xdigit:]]*:[[:xdigit:]:.]*(%.+)?$`)
	settingName           = regexp.MustCompile(`^[\pL_][\pL\pN_.$]*$`)
	// settingAllowsAtSign matches the settings of PostgreSQL whose values can have an @.
	settingAllowsAtSign = regexp.MustCompile(`(?i)^(application_name|options|role|search_path|session_authorization)$|\.`)
)

// IsList reports whether a text has several AMQP or HTTP URLs, with any separator.
func IsList(text string) bool { return urlList.MatchString(text) }

// Mangled reports whether an AMQP or HTTP URL is invalid, or has credentials in the wrong place. If
// a password has an unencoded "/", "?" or "#", the rest of the password is parsed as a path, query
// or fragment.
func Mangled(text string) bool {
	u, err := url.Parse(text)
	if err != nil {
		return true
	}
	if u.User == nil && strings.Contains(text, "@") {
		return true
	}
	path, _, _ := strings.Cut(afterHost(text), "?")
	path, _, _ = strings.Cut(path, "#")
	return !hostName.MatchString(u.Hostname()) || credentials.MatchString(path) || atSignInQueryKey.MatchString(u.RawQuery)
}

// CheckEnds returns an error if a URL has something around it that a file or a variable often adds.
// The user can't see that in an error that leaves out the URL. Call CheckEnds only for an invalid
// URL, because a valid one can end with a quote.
func CheckEnds(text string) error {
	switch {
	case strings.HasPrefix(text, "\ufeff"):
		return errors.New("begins with a byte order mark: save its file without one")
	case strings.TrimSpace(text) != text:
		return errors.New("has a line break or other white space around it: remove that")
	case strings.Trim(text, "\"'`“”‘’") != text:
		return errors.New("has quotes around it: remove them")
	}
	return nil
}

// Ambiguous reports whether a URL has an @ after its host. For example, amqp://user:a@b/c@d can
// mean the virtual host "c@d" on host b, or the password "a@b/c" for host d. Such a URL is valid,
// but errors must not quote its host or path.
func Ambiguous(text string) bool { return strings.Contains(afterHost(text), "@") }

// afterHost returns the path, query and fragment of a URL as they are written.
func afterHost(text string) string {
	_, rest, _ := strings.Cut(text, ":")
	rest = strings.TrimPrefix(rest, "//")
	if i := strings.IndexAny(rest, "/?#"); i >= 0 {
		return rest[i:]
	}
	return ""
}

// MangledDatabase reports whether a password seems to have ended up in the wrong field when pgx
// parsed a connection string. The arguments are the parsed fields.
func MangledDatabase(user, database string, hosts []string, settings map[string]string) bool {
	for name, value := range settings {
		switch {
		case !settingName.MatchString(name):
			return true
		case credentials.MatchString(value) && credentialsInUserName.MatchString(value):
			return true
		case strings.Contains(value, "@") && !settingAllowsAtSign.MatchString(name):
			return true
		}
	}
	if credentialsInUserName.MatchString(user) {
		return true
	}
	if strings.Contains(database, "@") || credentials.MatchString(database) {
		return true
	}
	isMangled := func(host string) bool {
		if filepath.IsAbs(host) { // the directory of a socket
			return credentials.MatchString(host)
		}
		return !hostName.MatchString(host)
	}
	return slices.ContainsFunc(hosts, isMangled)
}

// Error wraps a connection error so that its text reveals no address. If the cause is a DNS, system
// or context error, or is listed in the known argument, the new text names only the cause. For any
// other cause, the text is "cannot connect".
func Error(err error, known ...error) error {
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return withText(err, lookup.Err)
	}
	if number, ok := errors.AsType[syscall.Errno](err); ok {
		return withText(err, number.Error())
	}
	for _, cause := range append([]error{context.DeadlineExceeded, context.Canceled}, known...) {
		if errors.Is(err, cause) {
			return withText(err, cause.Error())
		}
	}
	return withText(err, "cannot connect")
}

func withText(err error, text string) error {
	return &redactedError{text: text, cause: func() error { return err }}
}

type redactedError struct {
	text  string
	cause func() error // a function, so that a printer that follows pointers does not show the address
}

func (e *redactedError) Error() string { return e.text }
func (e *redactedError) Unwrap() error { return e.cause() }
