package cause

import "unicode/utf8"

// Consumers cut a long reason. Where the cut falls in the error's text depends on the length of
// the variable parts before it, so the cause of such a reason leaves out its end.

const (
	// maxReasonBytes is the limit for a reason in a header or in the journal.
	maxReasonBytes = 1 << 10
	// maxCutCauseBytes leaves room for about 120 bytes of variable parts.
	maxCutCauseBytes = 900
)

// isCut reports whether a reason has reached the limit. A cut never splits a character.
func isCut(reason string) bool { return len(reason) > maxReasonBytes-utf8.UTFMax }

// withoutEnd shortens the cause of a cut reason, which begins at dst[start].
func withoutEnd(dst []byte, start int) []byte {
	end := start + maxCutCauseBytes
	if end >= len(dst) {
		return dst
	}
	for end > start && !utf8.RuneStart(dst[end]) {
		end--
	}
	return append(dst[:end], "…"...)
}
