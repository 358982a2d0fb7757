package content

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// nested returns a list of numbers inside the given number of brackets.
func nested(depth, numbers int) string {
	return strings.Repeat("[", depth) + strings.Repeat("0,", numbers) + "0" + strings.Repeat("]", depth)
}

func TestIndentJSON(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "{\n  \"a\": [\n    1\n  ]\n}", string(IndentJSON([]byte(`{"a":[1]}`)))) //nolint:testifylint // the spaces matter
	for name, c := range map[string]struct {
		text     string
		indented bool
	}{
		"short and deep":              {nested(49, 10), true},
		"long and shallow":            {nested(4, 100_000), true},
		"opening brackets in a text":  {`["\"` + strings.Repeat("[", 2000) + `"]`, true},
		"not JSON":                    {"[1,", false},
		"very deep":                   {nested(2000, 0), false},
		"long and deep":               {nested(49, 20_000), false},
		"huge":                        {nested(4, MaxBytes/8), false},
		"closing brackets in a text":  {`["` + strings.Repeat("]", 500) + `",` + nested(500, 2000) + "]", false},
		"a text ends with an escape":  {`["\\",` + nested(500, 2000) + "]", false},
		"a text has a quotation mark": {`["\"",` + nested(500, 2000) + "]", false},
	} {
		assert.Equal(t, c.indented, len(IndentJSON([]byte(c.text))) > len(c.text), name)
	}
}
