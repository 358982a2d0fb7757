package broker

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/rabbitladder/ladder/internal/management"
)

// CompareArguments returns what is different in the arguments of an object.
func CompareArguments(want map[string]any, got management.Definition) []string {
	var all []string
	for name, value := range want {
		all = append(all, Compare("argument "+name, value, got[name])...)
	}
	for name, value := range got {
		if _, ok := want[name]; !ok {
			all = append(all, Compare("argument "+name, nil, value)...)
		}
	}
	slices.Sort(all)
	return all
}

// Compare returns what is different in a property, or nil.
func Compare(what string, want, got any) []string {
	if Plain(want) == Plain(got) {
		return nil
	}
	return []string{fmt.Sprintf("%s is %s, must be %s", what, Plain(got), Plain(want))}
}

// Plain writes a value so that one from JSON equals the same one from Go: 1e+06 is 1000000.
func Plain(value any) string {
	switch value := value.(type) {
	case nil:
		return "absent"
	case float64:
		return strconv.FormatFloat(value, 'f', -1, 64)
	case json.Number:
		return value.String()
	}
	return fmt.Sprint(value)
}

// WithoutType returns a copy of arguments without x-queue-type.
func WithoutType[M ~map[string]any](arguments M) M {
	rest := maps.Clone(arguments)
	delete(rest, "x-queue-type")
	return rest
}
