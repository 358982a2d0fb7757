package ops

import (
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestArgumentsOfABindingKeepTheirType(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 1})
	require.NoError(t, err)
	definitions := func(arguments map[string]any) ([]byte, error) {
		consumer := ConsumerObjects{Queue: "mailer", Bindings: []ladder.ExchangeBinding{{Exchange: "facts", Arguments: arguments}}}
		return Definitions(l, DefinitionsConfig{Consumers: []ConsumerObjects{consumer}})
	}
	arguments := map[string]any{"id": math.MaxInt, "rate": 2.0}
	file, err := definitions(arguments)
	require.NoError(t, err)
	assert.Contains(t, string(file), `"rate": 2.0`)
	assert.Equal(t, amqp.Table{"id": int64(math.MaxInt), "rate": 2.0}, argumentsForAMQP(arguments))
	assert.Equal(t, map[string]any{"id": math.MaxInt, "rate": 2.0}, arguments, "the caller's map is unchanged")

	for _, value := range []any{nil, time.Now(), []byte("a"), math.NaN(), "\xff"} {
		_, err := definitions(map[string]any{"a": value})
		assert.ErrorIs(t, err, ladder.ErrInvalidConfig, value)
	}
}
