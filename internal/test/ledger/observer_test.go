package ledger

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// heartbeat is short enough for the longer stalls to end a connection.
const heartbeat = 4 * time.Second

// An observer adds the events and the log of one Connection to the account.
type observer struct {
	ladder.NopObserver
	name    string
	account *account
}

// connection returns a new Connection with an observer.
func (r *run) connection(name, url string) *ladder.Connection {
	c, o := fixture.Patient(url), observer{name: name, account: r.account}
	c.Name, c.Heartbeat, c.Observer, c.Logger = name, heartbeat, o, slog.New(slog.NewTextHandler(o, nil))
	for _, node := range r.broker.nodes[1:] {
		c.URLs = append(c.URLs, node.URL(r.vhost))
	}
	return c
}

func (o observer) ConnectionLost(e ladder.ConnectionEvent) {
	o.account.update(func(a *account) { a.symptom(fmt.Sprintf("%s is lost: %v", e.Connection, e.Err)) })
}

func (o observer) Published(_ context.Context, e ladder.PublishEvent) {
	if o.name == publisherName {
		o.account.update(func(a *account) {
			a.record(e.MessageID).sends = e.Attempts
			if e.Held {
				a.heldMessages++
			}
		})
	}
}

func (o observer) Handled(_ context.Context, e ladder.HandleEvent) {
	if e.Queue != workQueue || e.Outcome != ladder.OutcomeRequeued {
		return
	}
	o.account.update(func(a *account) {
		for _, c := range slices.Backward(a.record(e.MessageID).calls) {
			if c.replica == o.name && c.attempt == e.Attempt {
				c.requeued = true
				return
			}
		}
	})
}

var _ ladder.KeyObserver = observer{}

func (o observer) KeyHoldBegan(e ladder.HoldBackEvent) {
	o.account.update(func(a *account) { a.checkKeyHold(heldKey{o.name, e.Key}, true) })
}

func (o observer) KeyHoldEnded(e ladder.HoldBackEvent) {
	o.account.update(func(a *account) { a.checkKeyHold(heldKey{o.name, e.Key}, false) })
}

var (
	loggedID = regexp.MustCompile(`message_id=(\w+)`)
	// loggedFault matches the loss of a channel or a subscription, for which there is no event.
	loggedFault = regexp.MustCompile(`not consuming|will be redelivered`)
)

// Write takes one line of the log.
func (o observer) Write(line []byte) (int, error) {
	_, text, _ := strings.Cut(strings.TrimSpace(string(line)), " ") // drop the time
	text = o.name + " logs " + text
	var id string
	if match := loggedID.FindStringSubmatch(text); match != nil {
		id = match[1]
	}
	o.account.update(func(a *account) {
		if loggedFault.MatchString(text) {
			a.symptom(text)
		} else {
			a.note(id, "%s", text)
		}
	})
	return len(line), nil
}
