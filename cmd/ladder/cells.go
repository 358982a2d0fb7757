package main

import (
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/text/content"
)

func formatLocalTime(t time.Time) string { return t.Local().Format(time.DateTime) }

// excerpt truncates text to 200 characters for a table. JSON and CSV output is not truncated.
func excerpt(text string) string {
	const limit = 200
	if utf8.RuneCountInString(text) > limit {
		return fmt.Sprintf("%.*s...", limit, text)
	}
	return text
}

// bodyPreview decodes a body and quotes its first 80 characters. It returns "" for a binary body.
func bodyPreview(contentType, encoding string, body []byte) string {
	const limit = 80
	body, err := content.Text(contentType, encoding, body)
	switch {
	case err != nil && !isPrintable(body):
		return fmt.Sprintf("(not decoded: %.40q)", encoding)
	case len(body) == 0 || !isPrintable(body):
		return ""
	case utf8.RuneCount(body) > limit:
		return fmt.Sprintf("%.*q...", limit, body)
	}
	return strconv.Quote(string(body))
}
