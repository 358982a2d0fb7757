package copies

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/wire"
)

// runningCalls leads a publisher from the name in a copy to its *Call. The context can't do that,
// because a handler may publish with another one.
var runningCalls sync.Map

// A Call remembers the copies that one call of a handler has published. The zero value is ready for
// use, and its methods can be called from any goroutine.
type Call struct {
	mu     sync.Mutex // guards the other fields
	name   string     // the key in runningCalls, or "" before the first copy
	ended  bool
	firsts map[route]*first
	latest map[string][]*first // by MessageId, at most maxEarlier
}

// maxEarlier is how many earlier targets a copy names.
const maxEarlier = 32

// A route is what decides which queues get the copies with one MessageId.
type route struct {
	messageID, exchange, destination string
	headers                          string // a digest, and only for an exchange
}

// A first is a call's first copy for a route.
type first struct {
	contents string // a digest
	target   string
	earlier  string // the targets before this one, separated by commas
}

// Attach records in the headers of a copy that the call has made it.
func (c *Call) Attach(headers amqp.Table) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return
	}
	if c.name == "" {
		c.firsts = map[route]*first{}
		c.latest = map[string][]*first{}
		c.name = c.register(fmt.Sprint(headers[Header]))
	}
	wordsOf(headers).with(callName, c.name).storeIn(headers)
}

// register adds the call to runningCalls. Each call for a message gets the same name, unless another
// one is running, because a handler may derive an ID from the headers of its copy.
func (c *Call) register(header string) (name string) {
	for i := 0; ; i++ {
		name = digest(header, strconv.Itoa(i))
		if _, isTaken := runningCalls.LoadOrStore(name, c); !isTaken {
			return name
		}
	}
}

// End must be called when the handler has returned.
func (c *Call) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	if c.name != "" {
		runningCalls.CompareAndDelete(c.name, c)
	}
}

// CallOf returns the running call that has made a copy, or nil.
func CallOf(headers amqp.Table) *Call {
	name, isAttached := wordsOf(headers).get(callName)
	if !isAttached {
		return nil
	}
	value, _ := runningCalls.Load(name)
	call, _ := value.(*Call)
	return call
}

// A Copy is a valid message, as a handler has passed it to a publisher.
type Copy struct {
	amqp.Publishing
	Exchange    string // or ""
	Destination string // or the routing key for Exchange
	Delay       time.Duration
	At          time.Time
}

// digests leaves out the Timestamp and the headers that are not sent, which make no copy different.
func (c Copy) digests() (headers, contents string) {
	sent := maps.Clone(c.Headers)
	maps.DeleteFunc(sent, func(key string, _ any) bool { return wire.IsBrokerHeader(key) || wire.IsReserved(key) })
	wordsOf(sent).without(callName).storeIn(sent)
	headers = digest(fmt.Sprintf("%#v", sent))
	body := sha256.Sum256(c.Body)
	due := fmt.Sprint(c.Delay, c.At.UnixMilli())
	properties := digest(c.Type, c.CorrelationId, c.ReplyTo, c.AppId, c.ContentType, c.ContentEncoding)
	return headers, digest(headers, string(body[:]), due, properties, c.Exchange, c.Destination)
}

// Add compares a copy with the call's earlier ones, and records the result in the headers that will
// be sent. Call remove if the publish fails, because the handler may then send a replacement.
func (c *Call) Add(sent Copy, outgoing amqp.Table) (remove func()) {
	headers, contents := sent.digests()
	r := route{messageID: sent.MessageId, exchange: sent.Exchange, destination: sent.Destination}
	if sent.Exchange != "" {
		r.headers = headers
	}
	f, isNew := c.firstFor(r, contents)
	w := wordsOf(outgoing).without(callName)
	switch {
	case f.contents != contents:
		w = w.with(siblingName(r.messageID), contents)
	case f.earlier != "":
		w = w.with(afterName(r.destination, r.messageID), contents+":"+f.earlier)
	}
	w.storeIn(outgoing)
	return func() {
		if isNew {
			c.remove(r, f)
		}
	}
}

// firstFor returns a route's first copy. If there is none, the given contents become the first.
func (c *Call) firstFor(r route, contents string) (_ *first, isNew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.firsts[r]; f != nil {
		return f, false
	}
	latest := c.latest[r.messageID]
	var earlier []string
	for _, other := range latest {
		earlier = append(earlier, other.target)
	}
	f := &first{
		contents: contents,
		target:   targetOf(r.exchange, r.destination),
		earlier:  strings.Join(slices.Compact(earlier), ","),
	}
	c.firsts[r] = f
	if len(latest) == maxEarlier {
		latest = latest[1:]
	}
	c.latest[r.messageID] = append(latest, f)
	return f, true
}

func (c *Call) remove(r route, f *first) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.firsts, r)
	c.latest[r.messageID] = slices.DeleteFunc(c.latest[r.messageID], func(other *first) bool { return other == f })
}
