package broker

import (
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// OneOf returns a short regular expression, without anchors, that matches exactly these names. It
// factors out common prefixes and suffixes. It needs at least one name.
func OneOf(names []string) string {
	var all []sequence
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		var s sequence
		for name != "" {
			_, size := utf8.DecodeRuneInString(name)
			s = append(s, regexp.QuoteMeta(name[:size]))
			name = name[size:]
		}
		all = append(all, s)
	}
	return factor(all).String()
}

// A sequence is a pattern. Each element is a character, a class or a group.
type sequence []string

func (s sequence) String() string { return strings.Join(s, "") }

// factor merges alternative sequences into one that matches the same strings.
func factor(all []sequence) sequence {
	if len(all) == 1 {
		return all[0]
	}
	filled := slices.DeleteFunc(slices.Clone(all), func(s sequence) bool { return len(s) == 0 })
	choices := withClass(factorSuffixes(factorPrefixes(filled)))
	optional := len(filled) < len(all)
	if len(choices) == 1 && !optional {
		return choices[0]
	}
	group := alternatives(choices)
	if !singleAtom.MatchString(group) {
		group = "(" + group + ")"
	}
	if optional {
		group += "?"
	}
	return sequence{group}
}

var (
	// RabbitMQ matches byte by byte, so a multi-byte character cannot take a "?" or be in a class.
	singleAtom   = regexp.MustCompile(`^(\w|\[[\w-]+\])$`)
	alphanumeric = regexp.MustCompile(`^[[:alnum:]]$`)
)

func alternatives(all []sequence) string {
	texts := make([]string, len(all))
	for i, s := range all {
		texts[i] = s.String()
	}
	return strings.Join(texts, "|")
}

func factorPrefixes(all []sequence) (shared []sequence) {
	for _, group := range groupBy(all, func(s sequence) string { return s[0] }) {
		var rests []sequence
		for _, s := range group {
			rests = append(rests, s[1:])
		}
		shared = append(shared, slices.Concat(group[0][:1], factor(rests)))
	}
	return shared
}

// factorSuffixes merges sequences with a common suffix, unless that makes the pattern longer.
func factorSuffixes(all []sequence) (shared []sequence) {
	for _, group := range groupBy(all, func(s sequence) string { return s[len(s)-1] }) {
		var rests []sequence
		for _, s := range group {
			rests = append(rests, s[:len(s)-1])
		}
		joined := slices.Concat(factor(rests), group[0][len(group[0])-1:])
		if len(joined.String()) <= len(alternatives(group)) {
			group = []sequence{joined}
		}
		shared = append(shared, group...)
	}
	return shared
}

// groupBy groups sequences by key. The groups are in the order in which their keys first appear.
func groupBy(all []sequence, key func(sequence) string) (groups [][]sequence) {
	index := map[string]int{}
	for _, s := range all {
		if _, known := index[key(s)]; !known {
			index[key(s)] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[key(s)]] = append(groups[index[key(s)]], s)
	}
	return groups
}

// withClass merges the alternatives that are a single letter or digit into a class, such as [0-9a].
func withClass(all []sequence) (choices []sequence) {
	var singles []byte
	for _, s := range all {
		if len(s) == 1 && alphanumeric.MatchString(s[0]) {
			singles = append(singles, s[0][0])
		} else {
			choices = append(choices, s)
		}
	}
	if len(singles) < 2 {
		return all
	}
	slices.Sort(singles)
	var class []byte
	for i, c := range singles {
		inRange := 0 < i && i+1 < len(singles) && singles[i-1]+2 == singles[i+1]
		if !inRange {
			class = append(class, c)
		} else if class[len(class)-1] != '-' {
			class = append(class, '-')
		}
	}
	return append(choices, sequence{"[" + string(class) + "]"})
}
