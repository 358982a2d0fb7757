package table_test

import (
	"math"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/table"
)

func TestNumbersThatJSONLacks(t *testing.T) {
	t.Parallel()
	assert.Equal(t, amqp.Table{"a": []any{"NaN", "+Inf", 1.5}}, table.ForJSON(amqp.Table{"a": []any{math.NaN(), float32(math.Inf(1)), 1.5}}))
}
