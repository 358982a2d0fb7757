// Package snapshot reads the state of a ladder into a Snapshot, and answers questions about it.
//
// [Read] fills a whole snapshot, step by step. Functions that take a context do I/O. The exported
// methods of Snapshot, except RunSteps, do no I/O and do not change the snapshot.
package snapshot

import (
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
)

// A Snapshot is the state of a ladder as plain data. The checks of package ops never change it.
type Snapshot struct {
	At    time.Time
	VHost string
	// UsedAPI is true if the management API was read. If reading it failed, APIError says why.
	UsedAPI   bool
	APIError  error
	Unchecked []string // what could not be read, and why

	// The ladder's exchanges and queues, and the users' objects that are bound to the ladder, as
	// the management API shows them.

	Exchange map[string]management.Exchange  // by name
	Queue    map[string]management.Queue     // by name
	Quorum   map[string]management.Queue     // by name: only the current leaders and members
	Bindings map[string][]management.Binding // by source exchange
	Legacy   []string                        // queues with fewer arguments; see legacy.go

	Broker       Broker
	Policies     Policies
	Depths       Depths
	Verification Verification
	DeadLetters  DeadLetters
	Holding      Holding
	Entries      Entries
	Consumers    Consumers
	Failed       Failed
	Ladders      Ladders
	Leftovers    Leftovers
	Journal      Journal
	Permissions  Permissions

	DeadLetterRoutes  DeadLetterRoutes
	DeadLetterTargets DeadLetterTargets
}

// New returns an empty snapshot with At set to the current time.
func New() *Snapshot {
	return &Snapshot{
		At:       time.Now(),
		Exchange: map[string]management.Exchange{},
		Queue:    map[string]management.Queue{},
		Bindings: map[string][]management.Binding{},
		Depths:   Depths{Ready: map[string]int64{}},
		DeadLetters: DeadLetters{
			History:          map[string]history{},
			Stuck:            map[string]int64{},
			MaybeStuck:       map[string]int64{},
			workerStayedFull: map[string]bool{},
		},
		Holding: Holding{HasConsumer: map[string]bool{}},
		Entries: Entries{
			Queues:     map[entry.Names]management.Queue{},
			BacklogAge: map[entry.Names]time.Duration{},
		},
		Ladders: Ladders{EntryMessages: map[string]int64{}},
	}
}
