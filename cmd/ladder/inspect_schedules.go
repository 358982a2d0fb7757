package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

// maxParkedSchedules limits how many schedules a report names.
const maxParkedSchedules = 10

// A parkedSchedule is a recurring timer whose messages go to the parking queue, because no queue is
// bound to their destination. Usually the consumer was removed, but the schedule was not.
type parkedSchedule struct {
	Destination string `json:"destination"`
	Key         string `json:"key"`
}

func (s parkedSchedule) problem() string {
	return "TIMERS: " + escapeControls(fmt.Sprintf("The runs of schedule %q for %s find no queue, and are parked.", s.Key, s.Destination), "") +
		"\n  Start a consumer for them. If no program needs the schedule any more, run " + escapeControls(commandline.For("timers end", s.Destination, s.Key), "") + "."
}

// parkedSchedules returns the schedules that have sent messages in the report's sample of parked
// messages. If the database is usable and the bindings are known, it adds the other schedules whose
// destination has no queue.
func (f *ladderFlags) parkedSchedules(ctx context.Context, r *ops.Report, timers *timersCheck) (all []parkedSchedule) {
	isBound := func(destination string) bool {
		return slices.ContainsFunc(r.Destinations, func(d ops.Destination) bool { return d.Destination == destination })
	}
	add := func(s parkedSchedule) {
		if len(all) < maxParkedSchedules && !slices.Contains(all, s) {
			all = append(all, s)
		}
	}
	for _, p := range r.Parking.Sample {
		if key, isRun := p.Message.Headers["recurring-key"].(string); isRun && !isBound(p.PublishedFor) {
			add(parkedSchedule{p.PublishedFor, key})
		}
	}
	// A binding that was made by hand, for example with wildcards, could match any destination.
	hasPatterns := slices.ContainsFunc(r.Destinations, func(d ops.Destination) bool {
		return d.Destination == "" || strings.ContainsAny(d.Destination, "*#")
	})
	if valueOrZero(r.Parking.Ready) == 0 || r.Destinations == nil || hasPatterns || timers == nil || timers.Status == nil {
		return all
	}
	ctx, cancel := context.WithTimeout(ctx, min(f.Timeout, timersCheckTimeout))
	defer cancel()
	// Ignore database errors, because checkTimers already reports them.
	_ = f.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		destinations, err := timers.Destinations(ctx, db)
		for _, destination := range slices.DeleteFunc(destinations, isBound) {
			entries, err := timers.Schedules(ctx, db, destination, timer.ListOptions{Limit: maxParkedSchedules})
			if err != nil || len(all) == maxParkedSchedules {
				return err
			}
			for _, e := range entries {
				if !e.Paused {
					add(parkedSchedule{destination, e.Key})
				}
			}
		}
		return err
	})
	return all
}
