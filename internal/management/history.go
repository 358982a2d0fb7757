package management

import (
	"context"
	"fmt"
	"time"
)

// A Sample has the numbers of a queue at an instant. Unknown numbers are 0.
type Sample struct {
	At                              int64 // in ms since 1970
	Messages, Ready, Unacknowledged int64
	Reductions                      int64 // as in a [Queue]
}

// Repeats tells whether two samples come from one measurement. RabbitMQ fills the gaps between
// measurements with copies. With the retention of its example configuration, counting the copies
// made 24 of 86 inspections of a healthy ladder fail.
func (s Sample) Repeats(other Sample) bool {
	s.At = other.At
	return s == other && s.Reductions != 0
}

type series struct {
	Samples []struct{ Timestamp, Sample int64 } `json:"samples"`
}

// at returns the latest value at an instant.
func (s series) at(instant int64) int64 {
	for _, sample := range s.Samples {
		if sample.Timestamp <= instant {
			return sample.Sample
		}
	}
	return 0
}

// History returns a queue and its samples, newest first. The newest instant can be up to a step in
// the future. By default, RabbitMQ keeps ten minutes in steps of five seconds, and an hour in steps
// of a minute. The whole answer has the resolution of its oldest sample.
func (c *Client) History(ctx context.Context, vhost, queue string, age, step time.Duration) (Queue, []Sample, error) {
	path, err := object("queues", vhost, queue)
	if err != nil {
		return Queue{}, nil, err
	}
	type history struct {
		Queue
		PastMessages       series `json:"messages_details"`
		PastReady          series `json:"messages_ready_details"`
		PastUnacknowledged series `json:"messages_unacknowledged_details"`
		PastReductions     series `json:"reductions_details"`
	}
	query := fmt.Sprintf("?lengths_age=%d&lengths_incr=%d&data_rates_age=%[1]d&data_rates_incr=%[2]d", age/time.Second, step/time.Second)
	h, err := get[history](ctx, c, path+query, needsManagement)
	samples := make([]Sample, len(h.PastMessages.Samples))
	for i, length := range h.PastMessages.Samples {
		at := length.Timestamp
		samples[i] = Sample{at, length.Sample, h.PastReady.at(at), h.PastUnacknowledged.at(at), h.PastReductions.at(at)}
	}
	return h.Queue, samples, err
}
