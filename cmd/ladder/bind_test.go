package main

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBindingWithoutTheAPIGivesAQueueItsEntryQueue(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := succeeding(t, append(flags, "--levels=1"))
	do("declare")
	for queue, line := range map[string]string{"bound": "bind bound a", "pod": "declare --consumer pod=b"} {
		_, err := channel(t, address).QueueDeclare(queue, true, queue == "pod", false, false,
			amqp.Table{"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"})
		require.NoError(t, err)
		assert.NotContains(t, do("--management-url= "+line).err, "directly")
		assert.Contains(t, exchangesAt(t, address), "ladder.1x100ms.level-switching."+queue)
	}
	assert.Empty(t, do("verify").out)
}

func TestQueueWithoutConsumersLeadsToTheRecipeForRenaming(t *testing.T) {
	t.Parallel()
	s := newJournalFixture(t, "--queue-type=quorum")
	s.do("declare --consumer mailer=mail --consumer notifier=digest")
	s.do("publish mail 0s --body x")
	const unbind = "unbind mailer ladder-retry.mailer mail"
	const recipe = "docs/changes.md#rename-a-queue"
	assert.Contains(t, s.awaitOutput("inspect", "mailer stands still").out, recipe)
	assert.Contains(t, s.awaitOutput("status", "mailer stands still").out, recipe)
	assert.Empty(t, s.do("verify").out)
	assert.Contains(t, s.do(unbind).err, "a running consumer binds")
	assert.Contains(t, s.do("inspect").out, recipe, "the unbound queue can still hold retries")
	assert.NotContains(t, s.do("status notifier").out, recipe)
}

func TestUnbindNamesADestinationThatWasNotBound(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := succeeding(t, append(flags, "--levels=1"))
	do("declare --consumer mailer=mail,digest")
	_, err := channel(t, address).QueueDeclare("pod", true, true, false, false, amqp.Table{"x-queue-type": "classic"})
	require.NoError(t, err)
	do("bind pod mail")
	assert.Equal(t, "pod is no longer bound to mail\n", do("unbind pod mail").out)
	assert.Equal(t, "mailer was not bound to mails in ladder.1x100ms. Did you mean \"mail\"?\nmailer is no longer bound to digest\n", do("unbind mailer mails digest").out)
	assert.JSONEq(t, `{"queue": "mailer", "destinations": ["digest", "mail"], "not_bound": ["digest"]}`, do("unbind mailer digest mail -o json").out)
	assert.Equal(t, "mailer is not bound to x. The command could not see whether it was bound before, so check the spelling.\n", do("unbind mailer x --management-url=").out)
}
