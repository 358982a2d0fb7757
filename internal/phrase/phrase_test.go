package phrase

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestWordingStays(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "queue mailer", Queue("mailer"))
	assert.Equal(t, "exchange events", Exchange("events"))
	assert.Equal(t, "ladder ladder.25x1s", Ladder("ladder.25x1s"))
	assert.Equal(t, "broker-restarted: It started.", Note("broker-restarted", "It started."))
	assert.Equal(t, `with the key "a \"b\""`, WithKey(`a "b"`))
	assert.Equal(t, `; it waited for key "globex"`, WaitedForKey("globex"))
}

func TestReadersRecognizeOnlyTheirOwnPhrase(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "queue 1", QueueName(Queue("queue 1")))
	assert.Equal(t, "exchange events", QueueName(Exchange("events")))
	assert.Equal(t, "ladder.25x1s", LadderName(Ladder("ladder.25x1s")))
	assert.Equal(t, "queue mailer", LadderName(Queue("mailer")))

	assert.True(t, IsExchange(Exchange("events")))
	assert.False(t, IsExchange(Queue("exchange events")))

	assert.True(t, NoteHasCode(Note("policy-ttl", "text"), "policy-ttl"))
	assert.False(t, NoteHasCode(Note("policy-ttl", "text"), "policy"))

	assert.True(t, NamesKey("all messages "+WithKey("globex"), "globex"))
	assert.False(t, NamesKey("all messages "+WithKey("globex-2"), "globex"))

	assert.True(t, PrecedesWaitedKey("too old; it waited for key "))
	assert.False(t, PrecedesWaitedKey("too old"+WaitedForKey("globex")))
}
