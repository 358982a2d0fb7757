package compat

import (
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

func TestAnOlderRelayKeepsTimersForAnExchange(t *testing.T) {
	t.Parallel()
	all := releases(t)
	program := all[slices.IndexFunc(all, func(tr tree) bool { return tr.name == crontabOnly })].program(t, "timing")
	s, ctx, destination := newSite(t), t.Context(), timer.ToExchange("amq.topic", "mail")
	old := s.deploy(t, program)
	conn, err := amqp.Dial(s.url)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, conn.Close()) })
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("subscriber", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("subscriber", "mail", "amq.topic", false, nil))

	timers, pool := s.timers(t)
	require.NoError(t, timers.Migrate(ctx, pool))
	_, err = timers.Schedule(ctx, pool, timer.Timer{Destination: destination})
	require.NoError(t, err)
	_, err = timers.Repeat(ctx, pool, timer.Recurring{Destination: destination, Key: "nightly", Cron: "@daily"})
	require.NoError(t, err)
	_, err = pool.Exec(ctx, `UPDATE `+s.schema+`.recurring SET next = now()`)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		kept, _ := timers.List(ctx, pool, destination, timer.ListOptions{Unsendable: true})
		return len(kept) >= 2 && strings.Contains(kept[0].Error, "invalid destination")
	}, testwait.Limit, 50*time.Millisecond, "the timer and the run are unsendable")
	old.stop()

	s.relay(t)
	require.Eventually(t, func() bool {
		q, _ := ch.QueueDeclarePassive("subscriber", true, false, false, false, nil)
		return q.Messages >= 2
	}, testwait.Limit, 50*time.Millisecond, brokertest.LostOrEarly+"the timer and the run")
}
