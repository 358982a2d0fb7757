package ladder_test

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

type order struct {
	Number int `json:"number"`
}

func TestMuxAndJSON(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, small(t), func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var got []string
		note := func(name string) ladder.Handler {
			return ladder.JSON(func(_ context.Context, o order, d *ladder.Delivery) error {
				got = append(got, fmt.Sprint(name, " ", o.Number, " ", d.Attempt))
				if d.Attempt == 1 {
					return errTest
				}
				return nil
			})
		}
		mux := ladder.Mux{"order.placed": note("placed"), "order.cancelled": note("cancelled")}
		assert.Equal(t, []string{"order.cancelled", "order.placed"}, mux.Destinations())
		b.Consume(ladder.ConsumerConfig{Queue: "orders", Destinations: mux.Destinations(), Retry: ladder.FixedSteps{time.Millisecond}}, mux.Handle)
		message, err := ladder.JSONMessage(order{Number: 7})
		require.NoError(t, err)
		assert.Equal(t, amqp.Publishing{ContentType: "application/json", Body: []byte(`{"number":7}`)}, message)
		p := b.Publisher()
		require.NoError(t, p.PublishBatch(t.Context(), []ladder.Message{
			{Destination: "order.placed", Publishing: message},
			{Destination: "order.cancelled", Publishing: message, Delay: 100 * time.Millisecond},
			{Destination: "order.placed", Publishing: amqp.Publishing{Body: []byte(`{"number":`)}},
			{Destination: "order.placed", Publishing: amqp.Publishing{Body: []byte(" null\n")}},
		}))
		b.Drain()
		assert.Equal(t, []string{"placed 7 1", "placed 7 2", "cancelled 7 1", "cancelled 7 2"}, got)
		failed := b.Failed("orders")
		require.Len(t, failed, 2)
		assert.Equal(t, "ladder: decode the body as ladder_test.order: unexpected end of JSON input", failed[0].Failure.Reason)
		assert.Equal(t, 1, failed[0].Attempt)
		assert.Equal(t, "ladder: decode the body as ladder_test.order: it is null", failed[1].Failure.Reason)
	})
}

func TestMuxDefault(t *testing.T) {
	t.Parallel()
	mux := ladder.Mux{"": func(context.Context, *ladder.Delivery) error { return errTest }}
	assert.Empty(t, mux.Destinations())
	require.ErrorIs(t, mux.Handle(t.Context(), &ladder.Delivery{Destination: "any"}), errTest)
}

func TestMuxPatterns(t *testing.T) {
	t.Parallel()
	var got string
	mux := ladder.Mux{}
	for _, key := range []string{"", "order.created", "order.*", "order.#", "*.*.paid", "order.*.paid", "5*"} {
		mux[key] = func(context.Context, *ladder.Delivery) error { got = key; return nil }
	}
	assert.Equal(t, []string{"5*", "order.created"}, mux.Destinations())
	for destination, want := range map[string]string{
		"order.created": "order.created", "order.paid": "order.*", "order": "order.#", "order.eu.sent": "order.#",
		"order.eu.paid": "order.*.paid", "invoice.eu.paid": "*.*.paid", "invoice.paid": "", "55": "", "": "",
	} {
		require.NoError(t, mux.Handle(t.Context(), &ladder.Delivery{Destination: destination}))
		assert.Equal(t, want, got, destination)
	}
}

func TestJSONMessageRefuses(t *testing.T) {
	t.Parallel()
	_, err := ladder.JSONMessage(make(chan int))
	require.ErrorIs(t, err, ladder.ErrInvalidMessage)
	_, isType := errors.AsType[*json.UnsupportedTypeError](err)
	assert.True(t, isType)
}

// A function such as xml.Unmarshal fills a value, so it needs a small adapter that returns one.
func ExampleDecode() {
	type invoice struct {
		Number int `xml:"number"`
	}
	decode := func(body []byte) (invoice, error) {
		var value invoice
		err := xml.Unmarshal(body, &value)
		return value, err
	}
	handler := ladder.Decode(decode, func(_ context.Context, i invoice, _ *ladder.Delivery) error {
		fmt.Println("invoice", i.Number)
		return nil
	})

	for _, body := range []string{"<invoice><number>17</number></invoice>", "<invoice>"} {
		fmt.Println(handler(context.Background(), &ladder.Delivery{Body: []byte(body)}))
	}
	// Output:
	// invoice 17
	// <nil>
	// ladder: decode the body as ladder_test.invoice: XML syntax error on line 1: unexpected EOF
}

func TestRecover(t *testing.T) {
	t.Parallel()
	call := func(handler ladder.Handler) error { return ladder.Recover(handler)(t.Context(), &ladder.Delivery{}) }
	for _, value := range []any{"a string", errTest, 42} {
		err := call(func(context.Context, *ladder.Delivery) error { panic(value) })
		var panicked *ladder.PanicError
		require.ErrorAs(t, err, &panicked)
		assert.Equal(t, value, panicked.Value)
		assert.Contains(t, string(panicked.Stack), "TestRecover")
		assert.Equal(t, fmt.Sprintf("ladder: handler panicked: %v", value), err.Error())
	}
	require.NoError(t, call(func(context.Context, *ladder.Delivery) error { return nil }))
	require.ErrorIs(t, call(func(context.Context, *ladder.Delivery) error { return errTest }), errTest)
}

// .NET programs write a byte order mark unless they ask for none.
func TestJSONWithAByteOrderMark(t *testing.T) {
	t.Parallel()
	var got order
	handle := ladder.JSON(func(_ context.Context, o order, _ *ladder.Delivery) error {
		got = o
		return nil
	})
	decode := func(body string) error {
		return handle(t.Context(), &ladder.Delivery{Body: []byte(body)})
	}
	require.NoError(t, decode("\ufeff"+`{"number": 7}`))
	assert.Equal(t, order{Number: 7}, got)
	require.ErrorContains(t, decode("\ufeffnull"), "it is null")
	for _, utf16 := range []string{"\xff\xfe{\x00}\x00", "\xfe\xff\x00{\x00}"} {
		require.ErrorContains(t, decode(utf16), "it is UTF-16, but JSON must be UTF-8")
	}
}

// muxWithPatterns returns a Mux with n patterns, and a message that matches one of them.
func muxWithPatterns(n int) (ladder.Mux, *ladder.Delivery) {
	mux := ladder.Mux{}
	for i := range n {
		mux[fmt.Sprintf("tenant-%d.order.*", i)] = func(context.Context, *ladder.Delivery) error { return nil }
	}
	return mux, &ladder.Delivery{Destination: "tenant-7.order.placed"}
}

func TestMuxMatchesPatternsWithoutAllocating(t *testing.T) { //nolint:paralleltest // AllocsPerRun counts in all goroutines
	mux, d := muxWithPatterns(100)
	require.NoError(t, mux.Handle(t.Context(), d))
	assert.Zero(t, testing.AllocsPerRun(10, func() { _ = mux.Handle(t.Context(), d) }))
}

func BenchmarkMux(b *testing.B) {
	for _, n := range []int{30, 300, 3000} {
		b.Run(fmt.Sprint(n, " patterns"), func(b *testing.B) {
			mux, d := muxWithPatterns(n)
			b.ReportAllocs()
			for b.Loop() {
				_ = mux.Handle(b.Context(), d)
			}
		})
	}
}
