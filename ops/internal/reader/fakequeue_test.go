package reader

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// A queueKind says how a fakeQueue orders its messages.
type queueKind string

const (
	quorumOf43  queueKind = "quorum 4.3"  // a message without a priority counts as defaultPriority
	quorumOf310 queueKind = "quorum 3.10" // priorities are ignored
	classic     queueKind = "classic"     // with x-max-priority
)

// explicitZero is the fakeMessage.priority of a message with the priority 0, since 0 means none.
const explicitZero = 255

func (k queueKind) isClassic() bool { return k == classic }

func (k queueKind) version() string {
	if k == quorumOf43 {
		return "4.3.6"
	}
	return "3.10.8"
}

func (k queueKind) rank(m *fakeMessage) uint8 {
	if m.priority == explicitZero {
		return 0
	}
	switch k {
	case quorumOf43:
		return cmp.Or(m.priority, defaultPriority)
	case quorumOf310:
		return 0
	default:
		return m.priority
	}
}

// A fakeQueue is a broker with one queue, which speaks just enough AMQP for one Reader. A requeued
// message returns to its place.
type fakeQueue struct {
	kind          queueKind
	perMessage    time.Duration // how long a delivery takes
	dropsRequeued bool
	singleActive  bool // another consumer is the single active one, so the reader's get nothing
	onDeliver     func(*fakeMessage)
	onEmpty       func()         // called if a basic.get finds no message
	serving       sync.WaitGroup // ends with the connection

	mu             sync.Mutex
	ready          []*fakeMessage
	unacked        map[uint64]*fakeMessage
	otherConsumers uint32
	published      int
	received       map[protocol.Method]int // the reader's frames
	merges         int                     // a classic queue walks through its messages for each consumer in each nack
	lastTag        uint64
	qos            int             // the prefetch count of later consumers
	prefetch       int             // that of the newest consumer
	consumer       string          // the tag of the reader's newest consumer, or ""
	window         map[uint64]bool // the delivery tags that count towards the consumer's prefetch
	replies        chan fakeReply
}

type fakeMessage struct {
	serial      int // counts from 1; sent as AppId, which the reader ignores
	id          string
	priority    uint8
	timeHeader  string // names the header that has the time; "" means no header
	time        time.Time
	redelivered bool
	consumer    string // the tag of its last delivery; each basic.get has its own
}

type fakeReply struct {
	frames []byte
	takes  time.Duration
}

// update calls change with the lock, and then serves the consumer.
func (q *fakeQueue) update(change func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change()
	for q.consumer != "" && !q.singleActive && len(q.window) < q.prefetch && len(q.ready) > 0 {
		m := q.deliver()
		m.consumer = q.consumer
		q.window[q.lastTag] = true
		q.sendMessage(m, protocol.Encode(protocol.BasicDeliver, q.consumer, q.lastTag, m.redelivered, "", ""))
	}
}

func (q *fakeQueue) publish(m fakeMessage) {
	q.published++
	m.serial = q.published
	q.insert(&m)
}

func (q *fakeQueue) requeue(m *fakeMessage) {
	if !q.dropsRequeued {
		m.redelivered = true
		q.insert(m)
	}
}

func (q *fakeQueue) insert(m *fakeMessage) {
	i, _ := slices.BinarySearchFunc(q.ready, m, func(a, b *fakeMessage) int {
		return cmp.Or(cmp.Compare(q.kind.rank(b), q.kind.rank(a)), cmp.Compare(a.serial, b.serial))
	})
	q.ready = slices.Insert(q.ready, i, m)
}

// take removes up to n messages from the head of the queue.
func (q *fakeQueue) take(n int) []*fakeMessage {
	taken := slices.Clone(q.ready[:min(n, len(q.ready))])
	q.ready = q.ready[len(taken):]
	return taken
}

func (q *fakeQueue) deliver() *fakeMessage {
	m := q.take(1)[0]
	q.lastTag++
	q.unacked[q.lastTag] = m
	q.onDeliver(m)
	return m
}

func (q *fakeQueue) settle(d protocol.Decoder) {
	last, options := d.LongLong(), d.Flags()
	tags := []uint64{last}
	if options.Has(protocol.SettleMultiple) {
		tags = slices.DeleteFunc(slices.Sorted(maps.Keys(q.unacked)), func(tag uint64) bool { return tag > last })
	}
	requeuedFrom := map[string]bool{}
	for _, tag := range tags {
		m := q.unacked[tag]
		if m.consumer == q.consumer && !q.window[tag] {
			q.prefetch++ // the credit goes to a later consumer with the same tag
		}
		if options.Has(protocol.NackRequeue) {
			requeuedFrom[m.consumer] = true
			q.requeue(m)
		}
		delete(q.unacked, tag)
		delete(q.window, tag)
	}
	q.merges += len(requeuedFrom)
}

// open returns the queue's only session, which ends with the test.
func (q *fakeQueue) open(t *testing.T) *session.Session {
	t.Helper()
	s, err := session.Open(t.Context(), session.Config{
		URLs:         []string{"amqp://fake?heartbeat=0"},
		Dial:         q.dial,
		DialTimeout:  time.Minute,
		SetupTimeout: time.Minute,
		WriteTimeout: time.Minute,
	}, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() {
		s.Drop(amqp.ErrClosed)
		q.serving.Wait()
	})
	return s
}

// dial opens no real socket.
func (q *fakeQueue) dial(context.Context, string, string) (net.Conn, error) {
	const maxReplies = 1024 // more than a reader prefetches, so that nothing blocks with the lock
	near, far := net.Pipe()
	q.unacked = map[uint64]*fakeMessage{}
	q.received = map[protocol.Method]int{}
	q.replies = make(chan fakeReply, maxReplies)
	q.serving.Go(func() { q.read(far) })
	q.serving.Go(func() { q.write(far) })
	return near, nil
}

func (q *fakeQueue) write(socket net.Conn) {
	for reply := range q.replies {
		time.Sleep(reply.takes)
		_, _ = socket.Write(reply.frames)
	}
}

func (q *fakeQueue) read(socket net.Conn) {
	defer q.update(func() {
		q.consumer = ""
		close(q.replies)
	})
	r := bufio.NewReader(socket)
	_, _ = r.Discard(len(protocol.Header))
	properties := protocol.Encode("version", protocol.FieldString, protocol.LongString(q.kind.version()))
	q.send(0, protocol.ConnectionStart, protocol.Major, protocol.Minor,
		protocol.LongString(properties), protocol.LongString("PLAIN"), protocol.LongString("en_US"))
	for {
		f, err := protocol.ReadFrame(r)
		if err != nil {
			return
		}
		if f.Kind == protocol.FrameMethod {
			q.update(func() { q.answer(f.Channel, f.Payload) })
		}
	}
}

func (q *fakeQueue) answer(channel uint16, d protocol.Decoder) {
	method := protocol.Method(d.Long())
	q.received[method]++
	switch method {
	case protocol.ConnectionStartOK:
		q.send(channel, protocol.ConnectionTune, protocol.ChannelMax, protocol.FrameMax, protocol.NoHeartbeat)
	case protocol.ConnectionOpen:
		q.send(channel, protocol.ConnectionOpenOK, "")
	case protocol.ConnectionClose:
		q.send(channel, protocol.ConnectionCloseOK)
	case protocol.ChannelOpen:
		q.send(channel, protocol.ChannelOpenOK, protocol.LongString(""))
	case protocol.ChannelClose:
		q.send(channel, protocol.ChannelCloseOK)
	case protocol.QueueDeclare:
		q.send(channel, protocol.QueueDeclareOK, d.Name(), uint32(len(q.ready)), q.otherConsumers)
	case protocol.BasicQos:
		d.Long() // the limit in bytes
		q.qos = int(d.Short())
		q.send(channel, protocol.BasicQosOK)
	case protocol.BasicConsume:
		d.Name()
		q.consumer = d.ShortString()
		q.prefetch = q.qos
		q.window = map[uint64]bool{}
		q.send(channel, protocol.BasicConsumeOK, q.consumer)
	case protocol.BasicCancel:
		q.cancel(channel, d)
	case protocol.BasicGet:
		q.get(channel)
	case protocol.BasicAck, protocol.BasicNack:
		q.settle(d)
	default: // the other methods need no answer
	}
}

func (q *fakeQueue) cancel(channel uint16, d protocol.Decoder) {
	tag, options := d.ShortString(), d.Flags()
	if tag == q.consumer {
		q.consumer = ""
	}
	if !options.Has(protocol.CancelNoWait) {
		q.send(channel, protocol.BasicCancelOK, tag)
	}
}

func (q *fakeQueue) get(channel uint16) {
	if len(q.ready) == 0 {
		q.onEmpty()
		q.send(channel, protocol.BasicGetEmpty, "")
		return
	}
	m := q.deliver()
	m.consumer = fmt.Sprint("get ", q.lastTag)
	q.sendMessage(m, protocol.Encode(protocol.BasicGetOK, q.lastTag, m.redelivered, "", "", uint32(len(q.ready))))
}

func (q *fakeQueue) send(channel uint16, m protocol.Method, fields ...any) {
	f := protocol.Frame{Kind: protocol.FrameMethod, Channel: channel, Payload: protocol.Encode(m, protocol.Encode(fields...))}
	q.replies <- fakeReply{frames: f.AppendTo(nil)}
}

// sendMessage sends an encoded method, and then the message, which has no body.
func (q *fakeQueue) sendMessage(m *fakeMessage, method []byte) {
	const (
		channel  = 1 // the session's first
		class    = uint16(protocol.BasicDeliver >> 16)
		weight   = uint16(0)
		bodySize = uint64(0)
	)
	present := protocol.HasHeaders | protocol.HasMessageID | protocol.HasAppID
	var priority []byte
	if m.priority > 0 {
		present |= protocol.HasPriority
		priority = []byte{m.priority % explicitZero}
	}
	var headers []byte
	if m.timeHeader != "" {
		headers = protocol.Encode(m.timeHeader, protocol.FieldInt64, m.time.UnixMilli())
	}
	properties := slices.Concat(
		protocol.Encode(class, weight, bodySize, present, protocol.LongString(headers)),
		priority,
		protocol.Encode(m.id, strconv.Itoa(m.serial)),
	)
	frames := protocol.Frame{Kind: protocol.FrameMethod, Channel: channel, Payload: method}.AppendTo(nil)
	frames = protocol.Frame{Kind: protocol.FrameHeader, Channel: channel, Payload: properties}.AppendTo(frames)
	q.replies <- fakeReply{frames: frames, takes: q.perMessage}
}
