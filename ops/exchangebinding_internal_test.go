package ops

import (
	"fmt"
	"math"
	"testing"
	"time"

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
	assert.Contains(t, string(file), fmt.Sprint(`"id": `, math.MaxInt))
	assert.Equal(t, map[string]any{"id": math.MaxInt, "rate": 2.0}, arguments, "the caller's map is unchanged")

	for _, value := range []float64{math.NaN(), math.Inf(1)} {
		_, err := definitions(map[string]any{"a": value})
		assert.ErrorIs(t, err, ladder.ErrInvalidConfig, value)
	}
	for _, value := range []any{nil, time.Now(), []byte("a"), "\xff"} {
		_, err := definitions(map[string]any{"a": value})
		assert.ErrorIs(t, err, ladder.ErrInvalidConfig, value)
		_, err = Permissions{}.WithBindings(l, []ladder.ExchangeBinding{{Exchange: "facts", Arguments: map[string]any{"a": value}}})
		assert.NoError(t, err, "only a file has this limit")
	}
}
