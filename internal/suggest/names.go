package suggest

import "strings"

// ClosestName returns the name that the user most likely meant to type. It returns "" if no name is
// close enough, or if several are equally close.
func ClosestName(typed string, names []string) (found string) {
	const (
		lettersPerTypo = 4
		maxTypos       = 3
	)
	letters := []rune(strings.ToLower(typed))
	least := min(len(letters)/lettersPerTypo, maxTypos) + 1
	for _, name := range names {
		switch d := editDistance(letters, []rune(strings.ToLower(name))); {
		case d < least:
			found, least = name, d
		case d == least:
			found = ""
		}
	}
	return found
}

// editDistance counts the letters that must be added, removed, replaced or swapped with their
// neighbor to turn a into b.
func editDistance(a, b []rune) int {
	before := make([]int, len(b)+1)
	last := make([]int, len(b)+1)
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range a {
		before, last, row = last, row, before
		row[0] = i + 1
		for j := range b {
			row[j+1] = min(last[j], last[j+1], row[j]) + 1
			if a[i] == b[j] {
				row[j+1] = last[j]
				continue
			}
			swapped := i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j]
			if swapped {
				row[j+1] = min(row[j+1], before[j-1]+1)
			}
		}
	}
	return row[len(b)]
}
