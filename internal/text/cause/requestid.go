package cause

import (
	"regexp"
	"strings"
)

// This file finds the IDs that services such as S3 add to their errors. Such an ID can lack digits,
// and the "+" and "/" of base64 would split it into words that differ in each message.
//
// Operators drop messages by their cause, so different causes must stay apart. A text therefore
// counts as an ID only after a label, because a long path can look like base64 too.

// requestIDAt returns the ID that begins at text[i], or "".
func requestIDAt(text string, i int) string {
	const minLength = 16
	if !inRequestID(text, i) || !endsWithIDLabel(text[:i]) {
		return ""
	}
	end := i
	for end < len(text) && inRequestID(text, end) {
		end++
	}
	id := text[i:end]
	if len(id) < minLength || onlyWords.MatchString(id) {
		return ""
	}
	return id
}

// inRequestID reports whether text[i] is part of a word, or of one of the alphabets of base64.
func inRequestID(text string, i int) bool {
	return inWord(text, i) || strings.IndexByte("+/=-", text[i]) >= 0
}

// endsWithIDLabel reports whether a text ends in a label such as `RequestID: `, `request_id="` or
// `<HostId>`. In the errors of S3, the ID of the host differs for each request.
func endsWithIDLabel(text string) bool {
	label := strings.TrimRight(text, ` :=">`)
	hasSeparator := len(label) < len(text)
	if !hasSeparator || !hasSuffixFold(label, "id") {
		return false
	}
	subject := strings.TrimRight(label[:len(label)-len("id")], " _-")
	return hasSuffixFold(subject, "request") || hasSuffixFold(subject, "host")
}

// onlyWords matches names and paths, such as KMSAccessDeniedException, PERMISSION_DENIED and
// /etc/machine-id. They follow a label in an error such as "read the host ID: …".
var onlyWords = regexp.MustCompile(`^(?:[A-Z]*[a-z]{2,}|[-_./])+[A-Z]*$|^[A-Z]+(?:_[A-Z]+)+$`)
