package overview

import "time"

// An Urgency orders reasons, so that repaired ones do not hide an outage.
type Urgency int

// The most urgent comes first.
const (
	FailingNow  Urgency = iota // it has messages and a recent failure
	MayFail                    // retries wait, or a failure is recent and the failed queue is unread
	HasFailed                  // its messages are all in the failed queue, or may be
	JustCleared                // it has a recent failure, but no message is left
	Cleared
)

// recentFailure is how long a failure counts as recent.
const recentFailure = 5 * time.Minute

// setUrgency needs the reason's counts. The journal can be nil.
func (r *Reason) setUrgency(d *Journal) {
	isRecent := time.Since(r.failed.Last) < recentFailure
	if d != nil {
		isRecent = isRecent || time.Since(d.streaks[streakKey{reasonKey: r.key}].last) < recentFailure
	}
	switch {
	case isRecent && r.Retrying+r.Failed > 0:
		r.Urgency = FailingNow
	case r.Retrying > 0, isRecent && r.Ungrouped:
		r.Urgency = MayFail
	case r.Failed > 0, r.Ungrouped:
		r.Urgency = HasFailed
	case isRecent:
		r.Urgency = JustCleared
	default:
		r.Urgency = Cleared
	}
}
