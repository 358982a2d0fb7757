package overview

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestValuesThatALabelShowsAreLeftOut(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		label, value string
		isKept       bool
	}{
		{"order …: cannot unmarshal string into int64", "int64", false},
		{"dial tcp 192.0.2.1:443: timeout", "192.0.2.1:443", false},
		{`Post "https://a.example/…": EOF`, "a.example", false},
		{`too old; it waited for key "acme"`, "acme", false},
		{"order …: cannot unmarshal string into int64", "64", true},
		{"status 503 for order …", "503", true},
		{`Post "https://…": EOF`, "a.example", true},
		{`Post "https://data.example/": redirected to https://…`, "a.example", true},
	} {
		values := []Value{{Text: c.value, Messages: 500}}
		assert.Equal(t, c.isKept, len(ValuesNotIn(c.label, values)) == 1, "%s in %s", c.value, c.label)
		assert.Equal(t, c.value, values[0].Text, "JSON and caches still need the values")
	}
}
