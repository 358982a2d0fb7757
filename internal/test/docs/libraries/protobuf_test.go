package libraries

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// protoMessage is like ladder.JSONMessage, for protobuf.
func protoMessage(value proto.Message) (amqp.Publishing, error) {
	body, err := proto.Marshal(value)
	return amqp.Publishing{ContentType: "application/x-protobuf", Body: body}, err
}

// docs: begin

// protoHandler is like ladder.JSON, for protobuf. T is a pointer to a generated struct.
func protoHandler[T proto.Message](handle func(context.Context, T, *ladder.Delivery) error) ladder.Handler {
	decode := func(body []byte) (T, error) {
		var none T // generated types allow ProtoReflect on a nil pointer
		value, _ := none.ProtoReflect().Type().New().Interface().(T)
		return value, proto.Unmarshal(body, value)
	}
	return ladder.Decode(decode, handle)
}

// docs: end

// consumeTexts runs a test with a consumer of the destination "text", whose handler expects
// protobuf's StringValue.
func consumeTexts(t *testing.T, test func(t *testing.T, b *laddertest.Broker, handled *[]*wrapperspb.StringValue)) {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var handled []*wrapperspb.StringValue
		handle := func(_ context.Context, text *wrapperspb.StringValue, _ *ladder.Delivery) error {
			handled = append(handled, text)
			return nil
		}
		b.Consume(ladder.ConsumerConfig{Queue: "texts", Destinations: []string{"text"}}, protoHandler(handle))
		test(t, b, &handled)
	})
}

func publishProto(t *testing.T, b *laddertest.Broker, value proto.Message) {
	t.Helper()
	message, err := protoMessage(value)
	require.NoError(t, err)
	require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "text", time.Hour, message))
	b.Drain()
}

func TestEachProtobufMessageGetsItsOwnValue(t *testing.T) {
	t.Parallel()
	consumeTexts(t, func(t *testing.T, b *laddertest.Broker, handled *[]*wrapperspb.StringValue) {
		t.Helper()
		sent := []string{"first", "", "third"} // the second has an empty body
		for _, text := range sent {
			publishProto(t, b, wrapperspb.String(text))
		}
		var received []string
		for _, text := range *handled {
			received = append(received, text.GetValue())
		}
		assert.Equal(t, sent, received)
	})
}

func TestABodyThatIsNotProtobufFailsAtOnce(t *testing.T) {
	t.Parallel()
	consumeTexts(t, func(t *testing.T, b *laddertest.Broker, handled *[]*wrapperspb.StringValue) {
		t.Helper()
		b.Enqueue("texts", amqp.Publishing{Body: []byte(`{"Value": "JSON"}`)})
		b.Drain()
		assert.Empty(t, *handled)
		failed := b.Failed("texts")
		require.Len(t, failed, 1)
		assert.Equal(t, 1, failed[0].Attempt)
		assert.Contains(t, failed[0].Failure.Reason, "decode the body as *wrapperspb.StringValue")
	})
}

// The recipe warns of this.
func TestProtobufOfAnotherTypeIsDecodedWithoutAnError(t *testing.T) {
	t.Parallel()
	consumeTexts(t, func(t *testing.T, b *laddertest.Broker, handled *[]*wrapperspb.StringValue) {
		t.Helper()
		publishProto(t, b, durationpb.New(time.Minute))
		require.Len(t, *handled, 1)
		assert.Empty(t, (*handled)[0].GetValue())
	})
}
