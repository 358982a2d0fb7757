package overview

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/ops"
)

const (
	// MaxGroupedMessages and maxGroupedBytes limit the queues that [ScanGroups] reads.
	MaxGroupedMessages = 10_000
	maxGroupedBytes    = 256 << 20
	// MaxGroups limits memory use if every message of a queue has a different reason.
	MaxGroups = 10_000

	maxLabelBytes  = 300
	maxReasonBytes = 1 << 10
)

// A Message has the facts by which a failed or parked message is grouped.
type Message struct {
	// Label names the message's group. For a failed message, it is Reason without variable parts
	// such as host names. For a parked message, it is the destination.
	Label, Reason  string
	Attempts, Size int
	First, Last    time.Time // zero if unknown, or if JSON cannot represent them

	hosts, words []string // the variable parts of Reason, which Label omits
	keys         []string // the customer key, if the message has one
}

// FailedMessage describes a message of a failed queue.
func FailedMessage(d *ladder.Delivery) Message {
	sent := table.Timestamp(d.Timestamp)
	m := Message{Attempts: d.Attempt, Size: len(d.Body), First: sent, Last: lastFailure(d)}
	var key string
	if d.Failure != nil {
		key = d.Failure.Key
		m.Reason = humanize.Shorten(d.Failure.Reason, maxReasonBytes)
		m.First = d.Failure.First
		if d.Failure.HasKey {
			m.keys = []string{humanize.Shorten(key, maxLabelBytes)}
		}
	}
	if death, died := cause.LastDeath(d); died && d.Failure == nil {
		m.First = death.Time
	}
	m.First = jsontime.OrZero(m.First)
	general, words := cause.Of(m.Reason, key)
	label, hosts := cause.WithoutHosts(general)
	m.Label = cmp.Or(label, "no reason recorded: RabbitMQ or another library moved them here")
	m.hosts = hosts
	m.words = words
	return m
}

// lastFailure returns Message.Last for a failed message.
func lastFailure(d *ladder.Delivery) time.Time {
	last := table.Timestamp(d.Timestamp)
	if death, died := cause.LastDeath(d); died {
		last = death.Time
	} else if d.Failure != nil {
		last = d.Failure.Last
	}
	return jsontime.OrZero(last)
}

// exchangeLabel starts the Label of a parked message that was delayed to an exchange.
const exchangeLabel = "exchange "

// ParkedMessage describes a message of a parking queue.
func ParkedMessage(p ops.Parked) Message {
	m := Message{
		Label: cmp.Or(p.Destination, "(no destination)"),
		Size:  len(p.Message.Body),
		First: p.NotBefore,
		Last:  p.NotBefore,
	}
	if p.ToExchange != "" {
		m.Label = exchangeLabel + p.ToExchange
	}
	return m
}

// A Group counts the messages that failed for the same reason, or are parked with the same
// destination.
type Group struct {
	ID, Label   string
	Messages    int
	First, Last time.Time
	Attempts    int
	// Values lists the most frequent of the hosts or variable words in the reasons.
	Values []Value
	// Keys are the customer keys with the most messages. MoreKeys counts the others.
	Keys     []Value
	MoreKeys int

	pattern            string // the Label of each of its messages
	common             string // see [cause.Common]
	hosts, words, keys valueCounter
}

// GroupID returns a group's ID for URLs.
func GroupID(label string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %s", len(label), label))
	return "g" + strconv.FormatUint(binary.BigEndian.Uint64(sum[:]), 16)
}

// A GroupSet maps group IDs to groups. It holds only counts, not the messages.
type GroupSet map[string]*Group

// Add counts a message in its group.
func (all GroupSet) Add(m Message) {
	id := GroupID(m.Label)
	g := all[id]
	if g == nil {
		if len(all) == MaxGroups {
			return
		}
		g = &Group{ID: id, Label: humanize.Shorten(m.Label, maxLabelBytes), pattern: m.Label}
		all[id] = g
	}
	g.Messages++
	g.common = cause.Common(g.pattern, g.common, m.Reason)
	g.Attempts = max(g.Attempts, m.Attempts)
	g.First = earlier(g.First, m.First)
	if m.Last.After(g.Last) {
		g.Last = m.Last
	}
	g.hosts.add(m.hosts, 1, m.First)
	g.words.add(m.words, 1, time.Time{})
	g.keys.add(m.keys, 1, time.Time{})
}

// Sorted returns the groups with their Values and Keys, the largest first.
func (all GroupSet) Sorted() (sorted []Group) {
	for _, g := range all {
		g.Label = cmp.Or(g.common, g.Label)
		g.Values = mostFrequent(g.hosts, g.words, g.Messages)
		g.Keys, g.MoreKeys = mostAffected(g.keys)
		sorted = append(sorted, *g)
	}
	slices.SortFunc(sorted, func(a, b Group) int {
		return cmp.Or(
			cmp.Compare(b.Messages, a.Messages),
			cmp.Compare(a.Label, b.Label),
			cmp.Compare(a.ID, b.ID),
		)
	})
	return sorted
}

// A GroupScan is the result of [ScanGroups].
type GroupScan struct {
	Groups            []Group // nil if TooLarge is true
	Length, BytesRead int
	TooLarge          bool
}

// WhyNotFound names the possible causes of ops.Result.Shared and ops.Scan.Shared.
const WhyNotFound = "because of another reader, a TTL, a length limit or a wrong clock"

// DescribeSkipped explains ops.Scan.Skipped. The text lacks its subject, such as "the search".
func DescribeSkipped(count int) string {
	return "skipped " + humanize.Count(count, "message") + " without a record of a failure. " +
		"Such messages are read only if you name their queue in --failed-queues, or in FailedQueues in a program, " +
		"and never if it is temporary or receives retries."
}

// ErrOtherReader means that a queue was not read whole. Another reader is the usual cause.
var ErrOtherReader = errors.New("some messages of this queue were not found, " + WhyNotFound + ": try again later")

// ScanGroups groups all messages of a failed queue, or of the operator's parking queue. It never
// groups a sample. RabbitMQ reorders requeued messages, so each sample would give other numbers.
func ScanGroups(ctx context.Context, o *ops.Operator, queue string, options ...ops.ScanOption) (result GroupScan, err error) {
	all := GroupSet{}
	read := 0
	add := func(m Message) (more bool) {
		all.Add(m)
		read++
		result.BytesRead += m.Size
		return read < MaxGroupedMessages && result.BytesRead <= maxGroupedBytes
	}
	var scan ops.Scan
	if queue == o.Ladder().ParkingQueue() {
		scan, err = o.ScanParked(ctx, func(p ops.Parked) bool { return add(ParkedMessage(p)) }, options...)
	} else {
		scan, err = o.ScanFailed(ctx, queue, func(d *ladder.Delivery) bool { return add(FailedMessage(d)) }, options...)
	}
	if err != nil || scan.Shared {
		return GroupScan{}, cmp.Or(err, ErrOtherReader)
	}
	result.Length = scan.Read + scan.Unread
	result.TooLarge = scan.Unread > 0 || result.BytesRead > maxGroupedBytes
	if !result.TooLarge {
		result.Groups = all.Sorted()
	}
	return result, nil
}

// DescribeDelayed describes the messages in [ops.Scan].Delayed.
func DescribeDelayed(n int) string {
	return humanize.Count(n, "message") + " that RabbitMQ delays in the queue, out of reach until due"
}
