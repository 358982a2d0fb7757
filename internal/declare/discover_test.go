package declare_test

import (
	"errors"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/declare"
)

func TestDifference(t *testing.T) {
	t.Parallel()
	const ttl = "PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue 'q' in vhost '/'"
	for reason, want := range map[string][2]string{
		ttl + ": received '1000' but current is '2000'":                              {"1000", "2000"},
		ttl + ": received the value '1000' of type 'long' but current is none":       {"1000", "none"},
		ttl + ": received none but current is the value '2000' of type 'long'":       {"none", "2000"},
		ttl + ": received '1000' but current is ''":                                  {"1000", `""`},
		ttl + ": received '1000' but current is the value '20...":                    {"1000", ""},
		"PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue 'qqqqq...": {"", ""},
	} {
		argument, declared, existing, ok := declare.ParseDifference(fmt.Errorf("declare: %w", &amqp.Error{Code: amqp.PreconditionFailed, Reason: reason}))
		assert.True(t, ok, reason)
		assert.Equal(t, "x-message-ttl", argument, reason)
		assert.Equal(t, want, [2]string{declared, existing}, reason)
	}
	for _, err := range []error{
		nil,
		errors.New(ttl),
		&amqp.Error{Code: amqp.AccessRefused, Reason: ttl},
		&amqp.Error{Code: amqp.PreconditionFailed, Reason: "PRECONDITION_FAILED - invalid arg 'x-message-ttl'"},
	} {
		_, _, _, ok := declare.ParseDifference(err)
		assert.False(t, ok, err)
	}
}
