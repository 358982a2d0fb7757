package ops_test

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops"
)

// If an operation took an option that it does not heed, a dry run could change the broker.
func TestAnOptionCompilesOnlyWhereItIsHeeded(t *testing.T) {
	t.Parallel()
	replaysOfFailed := []string{"ReplayFailed", "CorrectFailed"}
	replays := append([]string{"ReplayParked", "ReplayStopped"}, replaysOfFailed...)
	changes := append([]string{"DropFailed", "DropParked", "DropStopped"}, replays...)
	reads := append([]string{"ScanFailed", "ScanParked", "ScanStopped"}, changes...)
	for name, c := range map[string]struct {
		function any
		want     []string
	}{
		"First":       {ops.First, reads},
		"Until":       {ops.Until, reads},
		"DryRun":      {ops.DryRun, changes},
		"OnUnseen":    {ops.OnUnseen, replays},
		"DropUserIDs": {ops.DropUserIDs, append([]string{"Realign", "Move", "MoveParked"}, replays...)},
		"To":          {ops.To, replaysOfFailed},
		"Incomplete":  {ops.Incomplete, replaysOfFailed},
		"OnCut":       {ops.OnCut, []string{"ListFailed", "ListParked"}},
		"Unmarked":    {ops.Unmarked, []string{"DropFailed"}},
	} {
		assert.ElementsMatch(t, c.want, operationsThatTake(reflect.TypeOf(c.function).Out(0)), name)
	}
}

func operationsThatTake(option reflect.Type) (names []string) {
	for method := range reflect.TypeFor[*ops.Operator]().Methods() {
		last := method.Type.In(method.Type.NumIn() - 1)
		if method.Type.IsVariadic() && option.AssignableTo(last.Elem()) {
			names = append(names, method.Name)
		}
	}
	return names
}
