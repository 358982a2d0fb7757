package cause_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/text/cause"
)

func TestTheCustomerKeyIsNoPartOfACause(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ key, reason, want string }{
		{"acme", "acme: no plan for acme.", "…: no plan for …."},
		{"shop7", "no plan for shop7", "no plan for …"},
		{"Müller & Söhne", "no plan for Müller & Söhne", "no plan for …"},
		{"eu/acme:7", "no plan for eu/acme:7", "no plan for …"},
		{"anna@a.example", "no mailbox <anna@a.example>", "no mailbox <…>"},
		{"a \"b\"\n", `no plan for "a \"b\"\n"`, `no plan for "…"`},
		{`acme\`, `no plan for "acme\\"`, `no plan for "…"`},
		{"a", `"a" is not a customer`, `"…" is not a customer`},
		{"error", `error in "error"`, `error in "…"`},
		{"a b/c", "GET https://x.example/a%20b%2Fc/in?for=a+b%2Fc: EOF", "GET https://x.example/…/in?for=…: EOF"},
		{"x.example", "GET https://x.example/: lookup x.example", "GET https://x.example/: lookup …"},
		{"acme", `too old; it waited for key "acme"`, "too old; it waited for key …"},
	} {
		got, _ := cause.Of(c.reason, c.key)
		assert.Equal(t, c.want, got)
	}
}

func TestTextsThatResembleTheCustomerKeyStayInTheCause(t *testing.T) {
	t.Parallel()
	for key, reason := range map[string]string{
		"a":                    "a name is not a number",
		"e":                    "invalid character 'e' in the header",
		"no":                   "no such host",
		"1":                    "line 1 of 12",
		"503":                  "status 503",
		"error":                "error: syntax error",
		"timeout":              "db: timeout",
		"EOF":                  "read: EOF",
		"-":                    "a - b",
		"acme":                 "acmecorp, subacme, acme_id, acme-eu, eu.acme, acmeé, éacme",
		"größ":                 "größe",
		"https://x.example/in": "POST https://x.example/in: EOF",
	} {
		want, _ := cause.Of(reason, "")
		got, _ := cause.Of(reason, key)
		assert.Equal(t, want, got, key)
	}
}

func TestCutReasonsShareACause(t *testing.T) {
	t.Parallel()
	causeOf := func(format, key string) string {
		general, _ := cause.Of(journal.Truncate(fmt.Sprintf(format, key)), key)
		return general
	}
	for name, format := range map[string]string{
		"after the key":            "for %s: " + strings.Repeat("zu groß, ", 200),
		"in the key":               strings.Repeat("long ", 204) + "%s",
		"in the key, with numbers": strings.Repeat("1234567 é ", 92) + "for the %s",
	} {
		want := causeOf(format, "globex")
		assert.Equal(t, want, causeOf(format, "initech-europe"), name)
		assert.NotEqual(t, want, causeOf("x "+format, "globex"), name)
	}
	whole := strings.Repeat("long ", 200) + "%s: "
	assert.NotEqual(t, causeOf(whole+"denied", "acme"), causeOf(whole+"refused", "acme"), "these are not cut")
}
