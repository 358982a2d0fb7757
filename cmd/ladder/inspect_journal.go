package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/rabbitladder/ladder/ops"
)

// printJournalStream prints the length, retention and replicas of the journal's stream, if it
// exists.
func printJournalStream(out io.Writer, j *ops.JournalStream) error {
	if j == nil {
		return nil
	}
	facts := []string{"batches of notes " + formatCount(j.Batches)}
	if j.MaxAge > 0 {
		facts = append(facts, "kept for "+formatDuration(j.MaxAge))
	}
	if j.MaxBytes > 0 {
		facts = append(facts, fmt.Sprintf("up to %.6g MiB", float64(j.MaxBytes)/(1<<20)))
	}
	if len(j.Members) > 0 {
		facts = append(facts, fmt.Sprintf("replicas running %d of %d", len(j.Online), len(j.Members)))
	}
	_, err := fmt.Fprintf(out, "\n  journal: %s\n", strings.Join(facts, ", "))
	return err
}
