package ladder

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/wire"
)

func TestOnlyAPasswordProvesAUser(t *testing.T) {
	t.Parallel()
	d, origin := &amqp.Delivery{Body: []byte("10 euros")}, &wire.Origin{User: "alice"}
	signer := func(url string) wire.Signer { return (&Connection{URLs: []string{url}}).signer() }
	origin.Proof = signer("amqp://billing:secret@one").Proof(origin, d)
	assert.True(t, signer("amqp://billing:secret@two").Verify(origin, d))
	assert.False(t, signer("amqp://billing:other@one").Verify(origin, d))
	assert.Empty(t, signer("amqps://one?auth_mechanism=external").Proof(origin, d), "the default password is no secret")
}
