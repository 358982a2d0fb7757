package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// allParts are the configurations in testdata/stored.
var allParts = []string{"default", "levels", "classic", "unit", "celery", "nsb", "timers"}

// addedParts has the parts that the first releases lack, by the directory of their program.
var addedParts = map[string]map[string][]string{
	"stored/later":                     storedLater,
	"stored/later/keys":                storedWithKeys,
	"stored/later/keys/routes":         storedWithRoutes,
	"stored/later/keys/routes/stopped": storedWithStopped,
}

func TestDataSurvivesUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	for _, released := range sample(releases(t)) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			require.NoError(t, checkData(allParts...)(t, released, workingTree(t)))
		})
	}
}

// The working tree creates the queues and tables here. After an upgrade they are a release's.
func TestDataOfTheWorkingTreeOpensInReleases(t *testing.T) {
	t.Parallel()
	trees := append(sample(releases(t)), workingTree(t))
	slices.Reverse(trees)
	require.NoError(t, handOver(t, allParts, trees...))
}

func TestDataOfLadderJSON(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configure(t, map[string]any{
		"format": "ladder", "name": "shop", "unit": "5s", "levels": 3, "queue-type": "classic", "failed-queues": []string{},
		"url": []string{s.url}, "management-url": s.managementURL, "timeout": "1m",
		"database": s.database, "schema": s.schema, "output": "json",
	})
	for _, tr := range append(sample(releases(t)), workingTree(t)) {
		out, err := s.run(t, tr.command(t), "declare")
		require.NoError(t, err, tr.name)
		var declared struct{ Ladder string }
		require.NoError(t, json.Unmarshal([]byte(out), &declared), tr.name)
		require.Equal(t, "shop.3x5s", declared.Ladder, tr.name)
	}
}

// requireDataSince runs checkData for the release first, and for each later one.
func requireDataSince(t *testing.T, first string, parts map[string][]string) {
	t.Helper()
	for _, released := range sample(releasesSince(t, first)) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			require.NoError(t, checkData(slices.Sorted(maps.Keys(parts))...)(t, released, workingTree(t)))
		})
	}
}

// checkData returns a check that upgrades from the release, and then rolls back.
func checkData(parts ...string) check {
	return func(t *testing.T, released, next tree) error {
		t.Helper()
		return handOver(t, parts, released, next, released)
	}
}

// handOver runs testdata/stored of each tree on one site. Each opens the data of the one before.
// All parts must be from the same directory.
func handOver(t *testing.T, parts []string, trees ...tree) error {
	t.Helper()
	name := programOf(parts[0])
	var programs []string // built first, so that delays do not pass during a build
	for _, tr := range trees {
		programs = append(programs, tr.program(t, name))
	}
	s := newSite(t)
	if name == "stored/later" { // a pause needs names that withoutHolding forbids
		s.secondUserURL = fixture.AsUser(t, s.url, ".*", ".*", ".*")
	} else {
		s = s.withoutHolding(t)
	}
	for i, tr := range trees {
		var args, want []string
		if i > 0 {
			args, want = []string{"-open", strconv.Itoa(i)}, expected(parts)
		}
		if i < len(trees)-1 {
			args = append(args, "-leave", strconv.Itoa(i+1))
		}
		out, err := s.run(t, programs[i], append(args, parts...)...)
		if err == nil {
			err = difference(want, lines(out))
		}
		if err != nil {
			return fmt.Errorf("step %d, %s: %w", i+1, tr.name, err)
		}
	}
	return nil
}

// programOf returns the directory in testdata that has a part.
func programOf(part string) string {
	for dir, parts := range addedParts {
		if parts[part] != nil {
			return dir
		}
	}
	return "stored"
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
		if added, ok := addedParts[programOf(part)][part]; ok {
			want = added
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
