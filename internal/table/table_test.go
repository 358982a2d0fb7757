package table_test

import (
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/table"
)

// TestCopy copies values of the types that the caller and the receiver of a message see differently.
func TestCopy(t *testing.T) {
	t.Parallel()
	at := time.Date(2030, 1, 2, 3, 4, 5, 678, time.UTC)
	given := amqp.Table{"int": 42, "times": []any{at}, "bytes": []byte("abc"), "none": []byte(nil)}
	for name, c := range map[string]struct {
		copier table.Copier
		want   amqp.Table
	}{
		"as given":    {table.Copier{}, amqp.Table{"int": int64(42), "times": []any{at}, "bytes": []byte("abc"), "none": []byte(nil)}},
		"as received": {table.Copier{Received: true}, amqp.Table{"int": int64(42), "times": []any{time.Unix(at.Unix(), 0)}, "bytes": []byte("abc"), "none": []byte{}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			copied, err := c.copier.Value(given)
			require.NoError(t, err)
			require.Equal(t, c.want, copied)
			copied.(amqp.Table)["bytes"].([]byte)[0] = 'x'
			require.Equal(t, []byte("abc"), given["bytes"], "the copy shares nothing")
		})
	}
}

func TestNumbersThatJSONLacks(t *testing.T) {
	t.Parallel()
	assert.Equal(t, amqp.Table{"a": []any{"NaN", "+Inf", 1.5}}, table.ForJSON(amqp.Table{"a": []any{math.NaN(), float32(math.Inf(1)), 1.5}}))
}

// A Table stands for the type of that name in streadway/amqp.
type Table map[string]any

func TestUnsupportedTypeIsNamedWithItsPackage(t *testing.T) {
	t.Parallel()
	_, err := new(table.Copier).Value(amqp.Table{"nested": Table{}})
	assert.ErrorContains(t, err, "type github.com/rabbitladder/ladder/internal/table_test.Table is not supported")
	assert.ErrorContains(t, err, "amqp.Table of github.com/rabbitmq/amqp091-go")
	_, err = new(table.Copier).Value([]string{})
	assert.ErrorContains(t, err, "type []string is not supported")
}
