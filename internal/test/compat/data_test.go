package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// allParts are the configurations in testdata/stored.
var allParts = []string{"default", "levels", "classic", "unit", "celery", "nsb", "timers"}

// An addition is a directory in testdata with parts that the first releases lack.
type addition struct {
	dir   string
	since string              // the first release with which the directory compiles
	parts map[string][]string // with the lines that they print for whole data
}

// additions are ordered by their releases. Each directory is inside the one before.
var additions = []addition{
	{"stored/later", withLaterFeatures, storedLater},
	{"stored/later/keys", withKeys, storedWithKeys},
	{"stored/later/keys/routes", withRoutes, storedWithRoutes},
	{"stored/later/keys/routes/stopped", withStopped, storedWithStopped},
	{"stored/later/keys/routes/stopped/bindings", withDirectBindings, storedWithBindings},
	{"stored/later/keys/routes/stopped/bindings/deadlines", withDeadlines, storedWithDeadlines},
}

func TestDataSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	for _, released := range releases(t) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			leave(t, released, allParts...).open(t, allParts...)
		})
	}
}

func TestDataOfLadderJSON(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configure(t, map[string]any{
		"format": "ladder", "name": "shop", "unit": "5s", "levels": 3, "queue-type": "classic", "failed-queues": []string{},
		"url": []string{s.url}, "management-url": s.managementURL, "timeout": "1m",
		"database": s.database, "schema": s.schema, "output": "json",
	})
	var declared struct{ Ladder string }
	require.NoError(t, json.Unmarshal([]byte(s.succeed(t, workingTree(t).command(t), "declare")), &declared))
	require.Equal(t, "shop.3x5s", declared.Ladder)
}

// requireDataSince upgrades from the release first, and from each later one.
func requireDataSince(t *testing.T, first string, parts map[string][]string) {
	t.Helper()
	names := slices.Sorted(maps.Keys(parts))
	for _, released := range releasesSince(t, first) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			leave(t, released, names...).open(t, names...)
		})
	}
}

// leave returns a site with the data that a release has stored. All parts must be from the same
// directory.
func leave(t *testing.T, released tree, parts ...string) site {
	t.Helper()
	workingTree(t).storedProgram(t) // built first, so that delays do not pass during a build
	program := released.storedProgram(t)
	s := newSite(t)
	if storedLater[parts[0]] != nil { // a pause needs names that withoutHolding forbids
		s.secondUserURL = fixture.AsUser(t, s.url, ".*", ".*", ".*")
	} else {
		s = s.withoutHolding(t)
	}
	s.succeed(t, program, append([]string{"-leave", "1"}, parts...)...)
	return s
}

// open checks that the working tree finds all that a release has left.
func (s site) open(t *testing.T, parts ...string) {
	t.Helper()
	program := workingTree(t).storedProgram(t)
	out := s.succeed(t, program, append([]string{"-open", "1"}, parts...)...)
	require.NoError(t, difference(expected(parts), lines(out)))
}

// storedProgram builds testdata/stored with all the parts that a tree can compile. One program
// serves all tests, because linking takes longer than most of them.
func (tr tree) storedProgram(t *testing.T) string {
	t.Helper()
	released := entries(t, "released")
	position := slices.Index(released, tr.name)
	dir := "stored"
	for _, a := range additions {
		isWorkingTree := position < 0
		if isWorkingTree || position >= slices.Index(released, a.since) {
			dir = a.dir
		}
	}
	return tr.program(t, dir)
}

// difference returns an error unless got has each wanted line once, and no other.
func difference(want, got []string) (err error) {
	if lostOrEarly(want, got) {
		err = errors.New(brokertest.LostOrEarly)
	}
	for _, line := range want {
		if i := slices.Index(got, line); i >= 0 {
			got = slices.Delete(got, i, i+1)
		} else {
			err = errors.Join(err, fmt.Errorf("missing: %s", line))
		}
	}
	for _, line := range got {
		err = errors.Join(err, fmt.Errorf("unexpected: %s", line))
	}
	return err
}

// subject captures the part and the body of the message that a line is about.
var subject = regexp.MustCompile(`^(\w+): [^"]*("[^"]*").*`)

// lostOrEarly reports whether a message was early, or has too few lines. A slow message has its
// line, which names another queue.
func lostOrEarly(want, got []string) bool {
	found := map[string]int{}
	for _, line := range got {
		if strings.Contains(line, "EARLY") {
			return true
		}
		found[subject.ReplaceAllString(line, "$1 $2")]++
	}
	for _, line := range want {
		message := subject.ReplaceAllString(line, "$1 $2")
		if found[message] == 0 {
			return true
		}
		found[message]--
	}
	return false
}

func TestADuplicateHidesNoLoss(t *testing.T) {
	t.Parallel()
	const a, b = `unit: received "a" for welcome`, `unit: received "b" for welcome`
	want := []string{a, b}
	require.True(t, lostOrEarly(want, []string{a, a}))
	require.True(t, lostOrEarly(want, []string{a, b + ", EARLY by 1s"}))
	require.False(t, lostOrEarly(want, []string{a, `unit: a level holds "b" for welcome`}))
}

// expected returns the lines that testdata/stored prints when it opens whole data.
func expected(parts []string) (all []string) {
	for _, part := range parts {
		want := slices.Concat(storedMessages, []string{`received "parked" for unbound, attempt 1`})
		switch part {
		case "celery", "nsb": // they park nothing
			want = storedMessages
		case "timers":
			want = storedTimers
		}
		for _, a := range additions {
			if added, ok := a.parts[part]; ok {
				want = added
			}
		}
		for _, line := range want {
			all = append(all, part+": "+line)
		}
	}
	return all
}

var storedMessages = []string{
	`listed "failed" for welcome, attempt 1, after "no such customer" in mailer`,
	`received "failed" for welcome, attempt 1`,
	`received "due" for welcome, attempt 1`,
	`received "waiting briefly" for welcome, attempt 1`,
	`received "retried soon" for welcome, attempt 2, after "busy" in mailer`,
	`a level holds "waiting long" for welcome, attempt 1`,
	`a level holds "retried late" for welcome, attempt 2, after "busy" in mailer`,
}

var storedTimers = []string{
	`listed "outbox" with an error`, `received "outbox" for reminders, attempt 1`,
	`listed "due"`, `received "due" for reminders, attempt 1`,
	`listed "waiting"`, `received "waiting" for reminders, attempt 1`,
	`listed "move"`, `moved`, `received "move" for reminders, attempt 1`,
	`listed "cancel"`, `cancelled "cancel"`,
	`listed "replace"`, `replaced: true`, `cancelled "replace"`,
	`first time: false for a handled message, true for another`,
}
