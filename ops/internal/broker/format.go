package broker

import (
	"github.com/rabbitladder/ladder"
)

// A Format describes how this library's ladders differ from those of NServiceBus and Celery. No
// other code in or below package ops depends on Config.Format.
type Format struct {
	// Parks is true if the ladder's own topology sends unroutable messages to a parking queue.
	// Other formats need a policy for that.
	Parks bool
	// ViaExchanges is true if applications bind their own exchanges to the delivery exchange,
	// instead of binding their queues directly.
	ViaExchanges bool
	// HasDueTimes is true if messages reliably say when they are due.
	HasDueTimes bool
	// ConfigurableSize is true if applications choose the unit and the number of levels. Otherwise
	// the maximum delay is fixed at several years, far more than most messages need.
	ConfigurableSize bool
	// Prefixed is true if the names of all objects begin with the ladder's name and a dot.
	Prefixed bool
}

// FormatOf returns the format of a ladder.
func FormatOf(l *ladder.Ladder) Format {
	own := l.Config().Format == ladder.FormatLadder
	return Format{
		Parks:            own,
		ViaExchanges:     !own,
		HasDueTimes:      own,
		ConfigurableSize: own,
		Prefixed:         own,
	}
}
