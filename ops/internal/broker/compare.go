package broker

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/rabbitladder/ladder/internal/management"
)

// CompareArguments describes each difference between the wanted and the actual arguments.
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

// Compare describes how a property differs from its wanted value. It returns nil if they are equal.
func Compare(what string, want, got any) []string {
	if FormatValue(want) == FormatValue(got) {
		return nil
	}
	return []string{fmt.Sprintf("%s is %s, must be %s", what, FormatValue(got), FormatValue(want))}
}

// FormatValue formats a value so that numbers from JSON and from Go compare equal. For example, the
// float64 1e+06 becomes "1000000".
func FormatValue(value any) string {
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
