package ladder

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/wire"
)

func TestRefusedUserIDIsDroppedUnlessItMustBeKept(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	sender.refusals = []error{&amqp.Error{Reason: "PRECONDITION_FAILED - user_id property set to 'other'"}}
	from := func(user string, keep bool) (wire.Republished, error) {
		return move(t, p, wire.Republished{Delivery: &amqp.Delivery{UserId: user}, Destination: "work", KeepUserID: keep})
	}

	m, err := from("other", false)
	require.NoError(t, err)
	assert.True(t, m.LostUserID)
	require.Len(t, sender.sent, 2)
	assert.Equal(t, "other", sender.sent[0].Publishing.UserId)
	assert.True(t, sender.sent[0].Alone)

	_, err = from("third", true)
	require.ErrorIs(t, err, wire.ErrUserID, "one refusal applies to all other users")
	assert.Len(t, sender.sent, 2)

	for _, user := range []string{"me", ""} {
		m, err = from(user, true)
		require.NoError(t, err)
		assert.False(t, m.LostUserID)
		assert.False(t, sender.last().Alone)
	}

	signed := &amqp.Delivery{UserId: "other", Headers: amqp.Table{}}
	(&wire.Origin{User: "other", Proof: "signature"}).AddTo(signed.Headers)
	m, err = move(t, p, wire.Republished{Delivery: signed, Destination: "work", KeepUserID: true})
	require.NoError(t, err)
	assert.False(t, m.LostUserID, "the consumer restores a signed UserId")

	sender.peer.User = ""
	_, err = from("third", true)
	assert.NoError(t, err, "any user could be our own, if that is unknown")
}

func TestOriginalKeysAreDroppedOnlyIfTheyCausedARefusal(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	for _, step := range []struct {
		name     string
		refusals []error
		err      error
		withKeys []bool // for each attempt
	}{
		{"another error", []error{ErrNacked}, ErrNacked, []bool{true}},
		{"refused without the keys too", []error{ErrAccessRefused, ErrAccessRefused}, ErrAccessRefused, []bool{true, false}},
		{"refused only with the keys", []error{ErrAccessRefused}, nil, []bool{true, false}},
		{"afterwards", nil, nil, []bool{false}},
	} {
		sender.refusals = step.refusals
		sender.sent = nil
		_, err := move(t, p, wire.Republished{Delivery: thirdAttempt(), Destination: "work"})
		require.ErrorIs(t, err, step.err, step.name)
		var withKeys []bool
		for _, m := range sender.sent {
			withKeys = append(withKeys, m.Publishing.Headers["BCC"] != nil)
		}
		assert.Equal(t, step.withKeys, withKeys, step.name)
	}
}

// Topic permissions do not apply to a replay exchange, which is a fanout.
func TestReplaySaysNothingAboutTopicPermissions(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	replay := wire.Republished{Delivery: thirdAttempt(), Received: thirdAttempt(), Target: wire.ToQueue, Queue: "jobs", Exchange: "replay"}
	sender.refusals = []error{ErrAccessRefused}
	_, err := move(t, p, replay)
	require.ErrorIs(t, err, ErrAccessRefused)
	_, err = move(t, p, replay)
	require.NoError(t, err)
	assert.False(t, sender.last().Alone)

	_, err = move(t, p, wire.Republished{Delivery: thirdAttempt(), Destination: "work"})
	require.NoError(t, err)
	assert.True(t, sender.last().Alone, "the permission is still untested")
}
