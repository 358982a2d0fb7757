package timer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// The command and the page count the timers with a prefix, ask the operator, and then change them.
// A tally identifies the counted timers, so that the change takes no others. It is text, because
// the page's form can return to another replica.
//
// A tally has a mark for each of the timers that are due first, which may be sent meanwhile. All
// later timers share one sum of their marks, so they must stay as they are.

const (
	markBytes     = 8
	tallyPageSize = 10_000
)

// lockTalliedSQL locks the rows that a change can take, in the same order as cancelAllSQL does.
var lockTalliedSQL = `SELECT (SELECT count(*) FROM ` + lockPrefixSQL + `), (SELECT count(*) FROM ladder.outbox WHERE ` + lockOutboxPrefixSQL(isDeletableSQL) + `)`

var errNotAsCounted = errors.New("these timers have changed since they were counted, or new ones were stored")

// mark is a hash of a timer's identity and its due time, so a move changes it too.
func (e Entry) mark() uint64 {
	hash := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(e.MessageID+e.Key), uint64(e.Due.UnixMicro())))
	return binary.BigEndian.Uint64(hash[:])
}

// eachWithPrefix calls f for each timer whose key begins with the prefix.
func (t *Timers) eachWithPrefix(ctx context.Context, db DB, destination, prefix string, f func(Entry)) error {
	options := ListOptions{Prefix: prefix, Limit: tallyPageSize}
	for {
		page, err := t.List(ctx, db, destination, options)
		for _, e := range page {
			f(e)
			options.After = e.Key
		}
		if err != nil || len(page) < options.Limit {
			return err
		}
	}
}

// Tally counts the timers with a prefix, and returns a tally with at most maxMarks marks.
func (internals) Tally(ctx context.Context, t *Timers, db DB, destination, prefix string, maxMarks int) (n int, tally string, err error) {
	type counted struct {
		due  int64
		mark uint64
	}
	var all []counted
	err = t.eachWithPrefix(ctx, db, destination, prefix, func(e Entry) {
		all = append(all, counted{due: e.Due.UnixMicro(), mark: e.mark()})
	})
	if err != nil {
		return 0, "", err
	}
	slices.SortFunc(all, func(a, b counted) int { return cmp.Compare(a.due, b.due) })
	var marks []byte
	var sum uint64
	for i, c := range all {
		if i < maxMarks {
			marks = binary.BigEndian.AppendUint64(marks, c.mark)
		} else {
			sum += c.mark
		}
	}
	return len(all), base64.RawURLEncoding.EncodeToString(binary.BigEndian.AppendUint64(marks, sum)), nil
}

// parseTally returns the sorted marks of a tally, and its sum.
func parseTally(tally string) (marks []uint64, sum uint64, err error) {
	encoded, err := base64.RawURLEncoding.DecodeString(tally)
	if err != nil || len(encoded) == 0 || len(encoded)%markBytes != 0 {
		return nil, 0, fmt.Errorf("%.20q is no tally of timers", tally)
	}
	for mark := range slices.Chunk(encoded, markBytes) {
		marks = append(marks, binary.BigEndian.Uint64(mark))
	}
	sum = marks[len(marks)-1]
	marks = marks[:len(marks)-1]
	slices.Sort(marks)
	return marks, sum, nil
}

// WithTally returns Timers whose CancelAll and MoveAll fail if they would change a timer that the
// tally lacks. Call them in a transaction, and roll it back after an error.
func (internals) WithTally(t *Timers, tally string) *Timers {
	limited := *t
	limited.store = talliedStore{store: t.store, timers: t, tally: tally}
	return &limited
}

// IsNotAsCounted reports whether a change has failed because of its tally.
func (internals) IsNotAsCounted(err error) bool { return errors.Is(err, errNotAsCounted) }

type talliedStore struct {
	store
	timers *Timers
	tally  string
}

func (s talliedStore) DeletePrefix(ctx context.Context, db DB, destination, prefix string) (Changes, error) {
	isCancelled := func(e Entry) bool { return e.Attempts == 0 || (e.Unsendable && e.Attempts == 1) }
	expected, err := s.check(ctx, db, destination, prefix, isCancelled)
	if err != nil {
		return Changes{}, err
	}
	c, err := s.store.DeletePrefix(ctx, db, destination, prefix)
	if c.Changed > expected {
		return Changes{}, errNotAsCounted
	}
	return c, err
}

func (s talliedStore) MovePrefix(ctx context.Context, db DB, destination, prefix string, by, horizon int64) (Changes, int64, error) {
	isMoved := func(e Entry) bool {
		isResent := e.Error != ""
		isInfinite := e.Due.Year() == 9999
		return e.Attempts == 0 && !isResent && !isInfinite
	}
	expected, err := s.check(ctx, db, destination, prefix, isMoved)
	if err != nil {
		return Changes{}, 0, err
	}
	c, longest, err := s.store.MovePrefix(ctx, db, destination, prefix, by, horizon)
	if c.Changed > expected {
		return Changes{}, 0, errNotAsCounted
	}
	return c, longest, err
}

// check compares the timers with the tally, and returns how many of them a change will take. It
// locks them first. None can then leave, so a change that takes more has met a new timer.
func (s talliedStore) check(ctx context.Context, db DB, destination, prefix string, isTaken func(Entry) bool) (taken int, err error) {
	marks, sum, err := parseTally(s.tally)
	if err != nil {
		return 0, err
	}
	if p, ok := s.store.(postgres); ok {
		if err := p.queryRow(ctx, db, lockTalliedSQL, destination, prefix).Scan(new(int), new(int)); err != nil {
			return 0, err
		}
	}
	err = s.timers.eachWithPrefix(ctx, db, destination, prefix, func(e Entry) {
		mark := e.mark()
		if _, found := slices.BinarySearch(marks, mark); !found {
			sum -= mark
		}
		if isTaken(e) {
			taken++
		}
	})
	if err == nil && sum != 0 {
		return 0, errNotAsCounted
	}
	return taken, err
}
