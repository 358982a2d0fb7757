package main

import (
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// A statusJSON is the JSON of "status". A count that is unknown is null or missing.
type statusJSON struct {
	Ladder   string        `json:"ladder"`
	VHost    string        `json:"vhost"`
	Taken    time.Time     `json:"taken"`
	Problems []ops.Finding `json:"problems"`
	Unseen   []string      `json:"unseen"`
	Delayed  int64         `json:"delayed"`
	Parked   *int64        `json:"parked"`
	Queues   []queueJSON   `json:"queues"`
	Reasons  []reasonJSON  `json:"reasons"`

	Entry *exchangeStatus `json:"entry,omitempty"`

	Stopped *int64   `json:"stopped"`
	Notes   []string `json:"notes,omitempty"`
}

type queueJSON struct {
	ops.ConsumerQueue
	State       string        `json:"state"`
	In          *float64      `json:"in"`
	Out         *float64      `json:"out"`
	Growth      *float64      `json:"growth"`
	DrainedAt   time.Time     `json:"drained_at,omitzero"`
	Retrying    *int          `json:"retrying"`
	Failed      *int64        `json:"failed"`
	Hold        *ops.Hold     `json:"hold,omitempty"`
	HeldKeys    []ops.HeldKey `json:"held_keys,omitempty"`
	BusyKeys    ops.BusyKeys  `json:"busy_keys,omitzero"`
	LimitedKeys ops.BusyKeys  `json:"limited_keys,omitzero"`
}

type reasonJSON struct {
	Reason   string           `json:"reason"`
	Queue    string           `json:"queue"`
	Retrying *int             `json:"retrying"`
	Failed   *int             `json:"failed"`
	Attempts *int             `json:"attempts"`
	Since    time.Time        `json:"since,omitzero"`
	Values   []overview.Value `json:"values,omitempty"`
	Keys     []overview.Value `json:"keys,omitempty"`
	MoreKeys int              `json:"more_keys,omitempty"`
}

func newStatusJSON(s *status) statusJSON {
	shown := statusJSON{
		Ladder:   s.Ladder,
		VHost:    s.VHost,
		Taken:    s.Taken,
		Delayed:  s.totals.Delayed,
		Parked:   s.totals.Parked,
		Queues:   []queueJSON{},
		Problems: append([]ops.Finding{}, s.problems...),
		Unseen:   append([]string{}, s.allUnseen()...),
		Reasons:  []reasonJSON{},
		Entry:    s.exchange(),
		Stopped:  s.Stopped,
		Notes:    s.notes(),
	}
	if s.totals.HidesFailures {
		shown.Unseen = append(shown.Unseen, failuresUnseen)
	}
	for _, q := range s.totals.Queues {
		row := queueJSON{
			ConsumerQueue: q.ConsumerQueue,
			State:         q.State().Name,
			DrainedAt:     q.DrainedAt(),
			Failed:        q.Failed,
			Hold:          q.Hold,
			HeldKeys:      q.Keys,
			BusyKeys:      q.Busy,
			LimitedKeys:   q.Limited,
		}
		if q.Stats != nil {
			row.In = &q.Stats.In
			row.Out = &q.Stats.Out
			row.Growth = &q.Stats.Growth
		}
		if s.journal != nil {
			row.Retrying = &q.Retrying
		}
		shown.Queues = append(shown.Queues, row)
	}
	for _, r := range s.reasons {
		shown.Reasons = append(shown.Reasons, newReasonJSON(s, r))
	}
	return shown
}

func newReasonJSON(s *status, r *overview.Reason) reasonJSON {
	shown := reasonJSON{
		Reason:   r.Label,
		Queue:    r.Queue,
		Since:    r.Since,
		Values:   r.Values,
		Keys:     r.Keys,
		MoreKeys: r.MoreKeys,
	}
	if s.journal != nil {
		shown.Retrying = &r.Retrying
		shown.Attempts = &r.Attempts
	}
	if s.FailedQueues != nil && !r.Ungrouped {
		shown.Failed = &r.Failed
	}
	return shown
}
