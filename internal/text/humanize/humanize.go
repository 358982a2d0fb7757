// Package humanize formats counts, rates and long texts for people.
package humanize

import (
	"math"
	"strconv"
	"strings"
)

// Count returns a text such as "1 message" or "2,000 messages".
func Count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return Number(n) + " " + what + "s"
}

// Number returns a count with commas, such as "2,000".
func Number[N int | int64](n N) string {
	digits := strconv.FormatInt(int64(n), 10)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// Rate returns a text such as "0", "0.3", "4.0" or "1,200".
func Rate(perSecond float64) string {
	if perSecond == 0 || perSecond >= 9.95 {
		return Number(int64(math.Round(perSecond)))
	}
	return strconv.FormatFloat(max(perSecond, 0.1), 'f', 1, 64)
}

// Optional is like [Number], but returns "?" for nil.
func Optional(n *int64) string {
	if n == nil {
		return "?"
	}
	return Number(*n)
}

// Shorten makes text valid UTF-8. If text exceeds the limit in bytes, it is cut and ends with "…".
func Shorten(text string, limit int) string {
	if len(text) > limit {
		return strings.ToValidUTF8(text[:limit], "") + "…"
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}
