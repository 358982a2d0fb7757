package operating_test

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// harmless are the methods that a dry operator runs. It must refuse all others, also new ones.
var harmless = []string{
	"AwaitPause", "Backlogs", "Close", "CorrectFailed", "DropFailed", "DropParked", "Glance", "HasEntries", "HasHolding", "HasJournal",
	"Inspect", "IsPaused", "JournalReader", "Ladder", "ListFailed", "ListParked", "NoteAction", "ParkingPolicy", "ReplayFailed",
	"ReplayParked", "ScanFailed", "ScanParked", "Survey", "Verify", "CountStopped", "DropStopped", "ReplayStopped", "ScanStopped",
}

// callWith calls a method. Each argument is the first of values that fits, or else zero.
func callWith(method reflect.Value, values ...any) (last any) {
	var arguments []reflect.Value
	for kind := range method.Type().Ins() {
		argument := reflect.Zero(kind)
		if i := slices.IndexFunc(values, func(v any) bool { return reflect.TypeOf(v).AssignableTo(kind) }); i >= 0 {
			argument = reflect.ValueOf(values[i])
		}
		arguments = append(arguments, argument)
	}
	if method.Type().IsVariadic() {
		arguments = arguments[:len(arguments)-1]
	}
	for _, result := range method.Call(arguments) {
		last = result.Interface()
	}
	return last
}

func TestADryOperatorChangesNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Journal: true})
	ctx, dry := fixture.Unhurried(t), s.operator.DryRun()
	require.NoError(t, s.operator.Declare(ctx))
	s.fail(2)
	s.park(2, "late")
	require.NoError(t, s.operator.Bind(ctx, boundQueue, "late"))
	fixture.FillStopped(t, s.ladder, s.url, 2)
	exchanges := s.exchanges()
	call := func(method reflect.Value, other *ops.Operator) any {
		return callWith(method, testwait.Context(t), other, s.ladder, boundQueue, 1, 5*time.Minute, ops.ActionPause,
			func(*ladder.Delivery) bool { return true }, func(ops.Parked) bool { return true }, everything, func(ops.Delayed) {})
	}
	requireRefusal := func(name string, result any) {
		err, _ := result.(error)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, name)
		require.ErrorContains(t, err, "DryRun", name)
	}
	for m, method := range reflect.ValueOf(dry).Methods() {
		switch result := call(method, s.operator).(type) {
		case *ops.Operator:
			requireRefusal(m.Name, result.RemoveByForce(ctx))
		case *ops.JournalReader:
			for _, method := range reflect.ValueOf(result).Methods() {
				call(method, s.operator)
			}
		default:
			if !slices.Contains(harmless, m.Name) {
				requireRefusal(m.Name, result)
			} else if err, failed := result.(error); failed {
				assert.Contains(t, []string{"ParkingPolicy", "Verify"}, m.Name, err)
			}
		}
		if slices.Contains(slices.Collect(method.Type().Ins()), reflect.TypeFor[*ops.Operator]()) {
			requireRefusal(m.Name+" to a dry operator", call(reflect.ValueOf(s.operator).Method(m.Index), dry))
		}
	}

	assert.ElementsMatch(t, exchanges, s.exchanges())
	for queue, n := range map[string]int{failedQueue: 2, s.ladder.ParkingQueue(): 2, s.ladder.StoppedQueue(): 2, boundQueue: 0} {
		s.waitForDepth(queue, n)
	}
	journal, err := s.operator.JournalReader(time.Time{}).Read(ctx)
	require.NoError(t, err)
	assert.Empty(t, journal.Actions(ops.Query{}))
}
