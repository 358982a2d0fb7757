package confirm

import (
	"context"
	"sync"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"
)

// From 4.0.3, RabbitMQ checks each key in the header BCC against the user's topic permission, and
// closes the channel if one is forbidden. The other messages of that channel would then be sent
// again, and lose their order. So before a connection's first optional BCC header for an exchange,
// it publishes an arbitrary key there, in a transaction that is rolled back. That takes one round
// trip more than the exchange's channel, which opens meanwhile.
//
// The header costs the broker a fifth more for the publish, which is about 5 % of its work for a
// delayed message.

// bccTestKey stands for any key. The broker's log shows it if the test is refused.
const bccTestKey = "ladder-bcc-test"

// A bccTest finds out whether a connection may publish any BCC key to an exchange.
type bccTest struct {
	destination  string // of the message whose route the test uses
	refused      atomic.Bool
	inconclusive atomic.Bool   // the test has met an error that was not about its key
	done         chan struct{} // closed when the broker has answered, or the session has ended
}

// MayAddBCC reports whether Path.Stamp may add the header that WantsBCC has asked for.
func (m *Message) MayAddBCC() bool { return m.bccTest != nil && !m.bccTest.refused.Load() }

// isPending reports whether messages must still wait for the result. t can be nil.
func (t *bccTest) isPending() bool { return t != nil && !isClosed(t.done) }

// bccTestFor returns the test of a message's exchange, and starts it if necessary. The result is
// nil if the message needs no test.
func (pc *publishChannel) bccTestFor(m *Message) *bccTest {
	if !m.WantsBCC {
		return nil
	}
	pc.mu.Lock()
	defer pc.mu.Unlock()
	t := pc.bccTests[m.Exchange]
	// The same destination would meet the same error again, and the broker logs each refusal.
	mustRepeat := t != nil && t.inconclusive.Load() && t.destination != m.Destination
	if t == nil || mustRepeat {
		t = &bccTest{destination: m.Destination, done: make(chan struct{})}
		pc.bccTests[m.Exchange] = t
		go pc.runBCCTest(t, m.Exchange, m.Key)
	}
	return t
}

// runBCCTest uses a message's route, for which the user should have permission. If that route is
// forbidden, the messages that wait for the test go without the header, which may be forbidden too.
func (pc *publishChannel) runBCCTest(t *bccTest, exchange, key string) {
	go pc.awaitResponse(t.done, pc.progress.add(), nil)
	var once sync.Once
	finish := func(err error) {
		once.Do(func() {
			defer close(t.done)
			t.refused.Store(RefusesTopic(err))
			switch {
			case mentionsKey(asPublishRefusal(err), bccTestKey):
				pc.warnOfRefusedBCC(err)
			case err != nil:
				t.inconclusive.Store(true)
			}
		})
	}
	msg := amqp.Publishing{Headers: amqp.Table{"BCC": []any{bccTestKey}}}
	finish(pc.session.DoBestEffort(context.Background(), func(ch *amqp.Channel) error {
		err := publishAndRollBack(ch, exchange, key, msg)
		finish(err) // messages need not wait until the channel is closed
		return err
	}))
}

func (c *connection) warnOfRefusedBCC(refusal error) {
	c.bccWarning.Do(func() {
		c.config.Logger.Warn("ladder: a topic permission keeps messages from carrying their destination as a key, so a dead-letter "+
			"exchange that routes by key drops them; allow each destination alone and the key "+bccTestKey, "error", refusal)
	})
}
