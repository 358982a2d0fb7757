package ladderui_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

func TestShutdownEndsAReplay(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		messages  int
		rate      string
		arguments amqp.Table
	}{
		"low rate":   {10, "0.01", nil},
		"full queue": {10, "", amqp.Table{"x-max-length": 4}},
		"full speed": {1000, "", amqp.Table{"x-max-length": 1000}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newAudit(t, newSite(t, nil), func(*ladderui.Config) {})
			ch := a.channel()
			_, err := ch.QueueDeclare("slow", true, false, false, false, c.arguments)
			require.NoError(t, err)
			require.NoError(t, ch.Qos(1, 0, false))
			unacked, err := ch.Consume("slow", "", false, false, false, false, nil)
			require.NoError(t, err)
			a.store(queue, c.messages, func(_ int, m *amqp.Publishing) { m.Headers[ladder.HeaderFailureQueue] = "slow" })
			a.until(func(r *ops.Report) bool { return len(r.FailedQueues) > 0 })

			const path = "confirm?do=replay&queue=mailer.failed"
			_, page := a.ask(http.MethodGet, path, nil)
			form := seenIn(page)
			form.Set("rate", c.rate)
			ctx, interrupt := context.WithCancel(testwait.Context(t))
			defer interrupt()
			go func() {
				<-unacked
				interrupt()
			}()
			var posting sync.WaitGroup
			require.NoError(t, ladderui.Serve(ctx, ladderui.Config{Operator: a.operator}, 0, func(address string) {
				posting.Go(func() {
					if response, err := http.PostForm(address+path, form); assert.NoError(t, err) {
						text, err := io.ReadAll(response.Body)
						assert.NoError(t, errors.Join(err, response.Body.Close()))
						page = string(text)
					}
				})
			}))
			posting.Wait()

			action := a.next()
			assert.Contains(t, action.Error, "server was stopped")
			assert.Contains(t, page, "the remaining messages stay in their queue")
			assert.Regexp(t, fmt.Sprint(action.Count, " messages? replayed"), page)
			a.until(func(r *ops.Report) bool { return r.FailedQueues[0].Ready == int64(c.messages-action.Count) })
			target, err := ch.QueueDeclarePassive("slow", true, false, false, false, nil)
			require.NoError(t, err)
			assert.Equal(t, action.Count, target.Messages+1, "no message is lost or duplicated")
		})
	}
}
