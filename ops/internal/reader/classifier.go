package reader

import (
	"slices"
	"time"
)

// A classifier decides whether a message is "old", which means that it was ready when reading
// began. It does no I/O, and reads no clock.
//
// Counting up to the queue's length is not enough, because a new message can overtake old ones, or
// replace one that a colleague has removed. Reading the queue twice would count against delivery
// limits. So the classifier looks for a sign that a message is new, and returns it as a verdict.
//
// Most signs can mislead, because clocks differ and messages can be identical. The queue's length
// serves as a check: if old messages are missing, reconsider names the skipped messages that can be
// old after all. The length can mislead too, because a clock that is ahead looks like a colleague
// who has removed messages. model_test.go states the cases that remain.
//
// No lock keeps operators apart, because it would block an urgent drop, and would not cover a
// sleeping laptop. A stricter rule here easily harms an operator who is alone, so run "make sim"
// after a change.
type classifier struct {
	began   time.Time
	length  int  // the queue's length when reading began
	limited bool // the caller wants only the first messages
	// hasDefaultPriority means that a message without a priority can overtake others.
	hasDefaultPriority bool

	remaining           int   // old messages left to find; negative after more than length
	skipped             int   // messages that were judged to be new
	seenWithoutPriority int   // messages, whether old or new
	sawPriority         bool  // an old message had a priority
	maxPriority         uint8 // among the old messages
	wasEmpty            bool  // the queue had no ready message at some time
	// clockLead is the farthest that a past event has seemed to be in the future, so some clock is
	// at least that far ahead.
	clockLead time.Duration
	other     otherClock

	republished map[uint64]bool     // by fingerprint
	doubtful    []messageFacts      // the skipped messages that can be old after all
	awaited     map[arrivalKey]int  // how many of each reconsidered message are yet to come back
	bystanders  map[arrivalKey]bool // the kept messages that were requeued with the reconsidered ones
}

// An otherClock differs from the reader's, and can be the right one. It can make a message
// doubtful, but never makes one old. The zero value stands for no such clock.
type otherClock struct {
	offset time.Duration // how far it is ahead of the reader's
	lead   time.Duration // like classifier.clockLead, but by this clock
}

// otherClockAccuracy is how wrong otherClock.offset can be.
const otherClockAccuracy = time.Second

// A verdict says whether a message is old, and why.
type verdict int

const (
	// These messages are old.

	unsuspected  verdict = iota // nothing suggests that the message is new
	reconsidered                // the message was skipped, and has been requeued to fill a gap

	// This message has been judged before.

	bystander // the message was kept, and has only been requeued along with reconsidered ones

	// These messages are certainly new.

	afterEmpty  // the message came into a queue that had been empty
	failedAgain // the message is late, and equals a republished one

	// These messages are probably new.

	late         // the message's time of arrival is after the start, but its clock can be ahead
	lookalike    // the message equals a republished one, but can be an old duplicate
	beyondLength // the message stands behind the place of the last old one
)

func (v verdict) isOld() bool { return v == unsuspected || v == reconsidered }

func (v verdict) isDoubtful() bool { return v == late || v == lookalike || v == beyondLength }

const (
	// Since RabbitMQ 4.3, quorum queues assume defaultPriority for a message without a priority.
	defaultPriority = 4
	// clockTolerance is how far a clock can be ahead, and still count as right.
	clockTolerance = 2 * time.Second
)

// newClassifier returns a classifier for a queue that has length ready messages. It expects at most
// limit old messages, or all if limit is 0.
func newClassifier(now time.Time, length, limit int, hasDefaultPriority bool) *classifier {
	c := &classifier{
		began:              now,
		length:             length,
		limited:            limit > 0,
		hasDefaultPriority: hasDefaultPriority,
		remaining:          length,
		republished:        map[uint64]bool{},
		awaited:            map[arrivalKey]int{},
		bystanders:         map[arrivalKey]bool{},
	}
	if c.limited {
		c.remaining = min(length, limit)
	}
	return c
}

// classify judges the next message of the queue, and counts it.
func (c *classifier) classify(m messageFacts, now time.Time) verdict {
	if m.redelivered && c.bystanders[m.arrivalKey()] {
		return bystander
	}
	m.lateByOtherClock = c.isLateByOtherClock(m, now)
	v := c.judge(m, now)
	c.clockLead = max(c.clockLead, m.lastEvent.Sub(now))
	c.other.lead = max(c.other.lead, m.lastEvent.Sub(now.Add(c.other.offset)))
	if v == reconsidered {
		c.awaited[m.arrivalKey()]--
	} else if !c.hasPriority(m) {
		c.seenWithoutPriority++
	}
	if v.isOld() {
		c.countOld(m)
	} else {
		c.skipped++
	}
	if v.isDoubtful() {
		c.doubtful = append(c.doubtful, m)
	}
	return v
}

func (c *classifier) judge(m messageFacts, now time.Time) verdict {
	isLate := c.isLate(m, now)
	isRepublished := c.republished[m.fingerprint]
	switch {
	case m.redelivered && c.awaited[m.arrivalKey()] > 0:
		return reconsidered
	case c.wasEmpty && !m.redelivered: // an old message can return only by being requeued
		return afterEmpty
	case isLate && isRepublished:
		return failedAgain
	case isLate || m.lateByOtherClock:
		return late
	case isRepublished && c.canBeBack(m):
		return lookalike
	case c.isBeyondLength(m):
		return beyondLength
	}
	return unsuspected
}

// hasPriority reports whether a queue can rank m differently from a message without a priority.
func (c *classifier) hasPriority(m messageFacts) bool {
	ranksBelowDefault := m.zeroPriority && c.hasDefaultPriority
	return m.priority > 0 || ranksBelowDefault
}

// isLate ignores a time far in the future, because that comes from a wrong clock.
func (c *classifier) isLate(m messageFacts, now time.Time) bool {
	return m.arrived.After(c.began) && m.arrived.Before(now.Add(clockTolerance))
}

func (c *classifier) isLateByOtherClock(m messageFacts, now time.Time) bool {
	arrived := m.arrived.Add(-c.other.offset)
	mayBeAfterStart := arrived.After(c.began.Add(-otherClockAccuracy))
	return c.other.offset != 0 && mayBeAfterStart && arrived.Before(now.Add(clockTolerance))
}

// canBeBack reports whether a republished message can have come back as m. A message that cannot
// overtake comes back behind all old messages, so an equal message among those is an old duplicate.
func (c *classifier) canBeBack(m messageFacts) bool {
	canOvertake := m.priority > 0 || c.hasDefaultPriority
	return canOvertake || c.countInDoubt()
}

func (c *classifier) isBeyondLength(m messageFacts) bool {
	// Without priorities, the old messages come first, unless another reader has requeued them.
	mayBeRequeued := m.redelivered && !m.arrived.After(c.began)
	isInOrder := !c.sawPriority && !c.hasPriority(m) && !mayBeRequeued
	if isInOrder {
		return c.seenWithoutPriority >= c.length
	}
	// After the count, a message can be old only if a higher priority has overtaken it.
	return c.reachedCount() && m.priority >= c.maxPriority
}

func (c *classifier) countOld(m messageFacts) {
	if !c.reachedCount() {
		c.sawPriority = c.sawPriority || c.hasPriority(m)
		c.maxPriority = max(c.maxPriority, m.priority, defaultPriority)
	}
	c.remaining--
}

// reachedCount reports whether at least as many old messages were found as expected.
func (c *classifier) reachedCount() bool { return c.remaining <= 0 }

// countInDoubt reports whether remaining may differ from the number of messages left to fetch.
func (c *classifier) countInDoubt() bool { return c.skipped > 0 || c.reachedCount() }

// expectsNoMore reports whether all old messages were found. With priorities, new messages may have
// been counted in place of old ones. At most length messages can be missed that way, so the
// classifier expects at most that many more.
func (c *classifier) expectsNoMore() bool {
	mayHaveMiscounted := c.sawPriority && !c.limited && -c.remaining < c.length
	return c.reachedCount() && !mayHaveMiscounted
}

// reconsider returns the skipped messages that are probably the missing old ones. The caller must
// requeue them, and they count as old when they come back. That happens at most once.
//
// hasWaited says that other readers have had the time to requeue the missing messages.
func (c *classifier) reconsider(hasWaited bool) (again []messageFacts) {
	if c.reachedCount() || !c.passedOldMessages() || c.hasReconsidered() {
		return nil
	}
	slices.SortStableFunc(c.doubtful, func(a, b messageFacts) int { return a.arrived.Compare(b.arrived) })
	earliest := c.doubtful[:min(len(c.doubtful), c.remaining)]
	switch {
	case len(earliest) == c.remaining && c.canBeOld(earliest, hasWaited):
		again = earliest
	case hasWaited: // some messages are gone, but that is no reason to leave the duplicates
		again = slices.DeleteFunc(slices.Clone(earliest), func(m messageFacts) bool { return !c.isOldDuplicate(m) })
	}
	for _, m := range again {
		c.awaited[m.arrivalKey()]++
	}
	return again
}

func (c *classifier) isOldDuplicate(m messageFacts) bool {
	return c.republished[m.fingerprint] && !m.arrived.After(c.began) && !m.lateByOtherClock
}

// passedOldMessages reports whether no old message can be waiting behind new ones.
func (c *classifier) passedOldMessages() bool {
	passedInOrder := !c.sawPriority && c.seenWithoutPriority >= c.length
	return c.wasEmpty || passedInOrder
}

func (c *classifier) hasReconsidered() bool { return len(c.awaited) > 0 }

// canBeOld reports whether a clock that is ahead explains why messages look new. Otherwise a
// colleague has probably removed the missing ones. The messages are sorted by their arrival.
func (c *classifier) canBeOld(messages []messageFacts, hasWaited bool) bool {
	latest := messages[len(messages)-1]
	// If as many messages were skipped as are missing, probably none has arrived or left. The time
	// of a stop is more reliable than that, because a stop compares its clock with the broker's.
	if len(c.doubtful) == c.remaining && !latest.hasStopTime {
		return true
	}
	var tolerance time.Duration
	if hasWaited {
		tolerance = clockTolerance
	}
	isNewByOtherClock := func(m messageFacts) bool {
		neededLead := m.arrived.Sub(c.began.Add(c.other.offset - otherClockAccuracy))
		return m.lateByOtherClock && neededLead > c.other.lead+tolerance
	}
	neededLead := latest.arrived.Sub(c.began)
	return neededLead <= c.clockLead+tolerance && !slices.ContainsFunc(messages, isNewByOtherClock)
}
