package poison

// A single active consumer keeps the order at a stop by closing its channel, which the queue counts
// like a crash. A copy would lose its place, so a Patient queue lets counts rise further. With the
// default limit, its messages keep their order through twelve stops.
//
// A queue whose arguments are unknown is not Patient, because they could include a low limit.

const (
	// maxCrashes is how many crashes a killer can cause, unless its queue's owner has allowed more.
	maxCrashes = 15
	// patientReserve is how far below the limit a Patient queue replaces any message by a copy.
	patientReserve = 5
	// suspectLead is how much earlier it sets a suspect aside. The neighbours of a killer have
	// its count, and must keep their places.
	suspectLead = 2
)

// patientResetCount returns 0 if the queue is not Patient, and can be negative if its limit is low.
func (q Queue) patientResetCount() int64 {
	if !q.Patient {
		return 0
	}
	return min(q.Limit, DefaultLimit) - patientReserve
}
