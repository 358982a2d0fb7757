package snapshot

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Journal describes the stream and the exchange of the journal, which logs retries and failures.
// These two objects are not in Snapshot.Queue and Snapshot.Exchange, because the checks assume that
// every object in those maps carries users' messages.
type Journal struct {
	// Known is true if the other fields could be read.
	Known bool
	// Queue and Exchange have no Name if they are missing, and no Type without the management API.
	Queue    management.Queue
	Exchange management.Exchange
	// Unbound is true if the management API shows no binding from the exchange to the stream.
	Unbound bool
}

// Exists reports whether the journal's stream exists.
func (j Journal) Exists() bool {
	return j.Queue.Name != "" && (j.Queue.Type == "stream" || j.Queue.Type == "")
}

// readJournal fills s.Journal. It makes only one request if the ladder has no journal.
func readJournal(ctx context.Context, client *broker.Client, s *Snapshot) error {
	name := client.Ladder.JournalStream()
	q, err := client.Management.Queue(ctx, client.VHost, name)
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return err
	}
	j := Journal{Known: true, Queue: s.withTotals(q)}
	j.Queue.Online = broker.MissingFrom(s.Broker.NodesDown, q.Online) // the list of nodes is more recent than the statistics
	if j.Exists() {
		if j.Exchange, err = client.Management.Exchange(ctx, client.VHost, name); err != nil && !errors.Is(err, management.ErrNotFound) {
			return err
		}
		bindings, err := client.Management.BindingsFrom(ctx, client.VHost, name)
		if err != nil && !errors.Is(err, management.ErrNotFound) {
			return err
		}
		leadsToStream := func(b management.Binding) bool { return b.Destination == name && b.DestinationType == "queue" }
		j.Unbound = !slices.ContainsFunc(bindings, leadsToStream)
	}
	s.Journal = j
	return nil
}

// readJournalByAMQP fills s.Journal without the management API. It runs only with Config.Journal,
// because the broker logs each check for a missing object. A timeout closes the session.
func readJournalByAMQP(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	if !client.Ladder.Config().Journal || s.Journal.Known {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, stepTimeout(ctx, client))
	defer cancel()
	name := client.Ladder.JournalStream()
	j := Journal{Known: true}
	err := sess.Do(limited, func(ch *amqp.Channel) error {
		return ch.ExchangeDeclarePassive(name, "fanout", true, false, false, false, nil)
	})
	if err == nil {
		j.Exchange.Name = name
	}
	var state amqp.Queue
	if err == nil || broker.IsNotFound(err) {
		state, _, err = broker.DeclarePassively(limited, sess, name)
	}
	switch refused, ok := broker.AsRefusal(err); {
	case ctx.Err() != nil:
		return broker.WrapError(ctx, "look for stream "+name, err)
	case err == nil:
		j.Queue = management.Queue{Name: name, Messages: new(int64(state.Messages))}
	case ok && session.NodeDown(refused):
		j.Queue = management.Queue{Name: name, State: NodeDown}
	case !broker.IsNotFound(err):
		j = Journal{}
		s.Unchecked = append(s.Unchecked, "the journal: "+err.Error())
	}
	s.Journal = j
	return nil
}

// Retention returns a stream's effective limits; 0 means no limit. For streams, unlike queues, a
// policy overrides an argument even if the policy's limit is higher.
func (s *Snapshot) Retention(q management.Queue) (age time.Duration, bytes int64) {
	q.Arguments = maps.Clone(q.Arguments)
	for _, key := range []string{"max-age", "max-length-bytes"} {
		if len(s.PolicyValues(q, key)) > 0 {
			delete(q.Arguments, "x-"+key)
		}
	}
	text, _ := s.Setting(q, "max-age").(string)
	bytes, _ = Integer(s.Setting(q, "max-length-bytes"))
	return parseAge(text), bytes
}

const day = 24 * time.Hour

var ageUnits = map[string]time.Duration{
	"Y": 365 * day,
	"M": 30 * day,
	"D": day,
	"h": time.Hour,
	"m": time.Minute,
	"s": time.Second,
}

// parseAge parses a max-age, such as "7D". It returns 0 if the text is invalid or overflows.
func parseAge(text string) time.Duration {
	last := max(len(text)-1, 0)
	n, err := strconv.ParseInt(text[:last], 10, 64)
	unit := ageUnits[text[last:]]
	if err != nil || unit == 0 || n < 0 || n > math.MaxInt64/int64(unit) {
		return 0
	}
	return time.Duration(n) * unit
}
