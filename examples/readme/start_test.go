package readme

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

func delay(ctx context.Context, l *ladder.Ladder, rabbit *ladder.Connection, consumer *ladder.Consumer, handle ladder.Handler) error {
	// docs: begin
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	remind := func(ctx context.Context) error {
		return publisher.PublishDelayed(ctx, "order.reminder", 5*time.Second, amqp.Publishing{Body: []byte("17")})
	}
	return ladder.Run(ctx, publisher, consumer.With(handle), ladder.Task(remind))
	// docs: end
}

func TestDelay(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	rabbit := &ladder.Connection{URLs: []string{brokertest.VHost(t)}}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "orders", Destinations: []string{"order.reminder"}})
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), 3*patience.Limit)
	defer stop()
	start, got := time.Now(), ""
	require.NoError(t, delay(ctx, l, rabbit, consumer, func(_ context.Context, d *ladder.Delivery) error {
		assert.GreaterOrEqual(t, time.Since(start), 5*time.Second, brokertest.LostOrEarly)
		got = string(d.Body)
		stop()
		return nil
	}))
	assert.Equal(t, "17", got)
}

func TestCIRunsTheFirstScreen(t *testing.T) {
	t.Parallel()
	screen, _, _ := strings.Cut(read(t, "README.md"), "\n## ")
	commands := regexp.MustCompile(`(?m)^ {4}(\S.*?) +#`).FindAllStringSubmatch(screen, -1)
	require.Len(t, commands, 2)
	for _, command := range commands {
		assert.Regexp(t, `(?m)stage '.*' (tests|unattended) `+command[1]+`$`, read(t, ".ci/run"))
	}
}
