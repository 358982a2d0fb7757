package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/optional"
)

type publishCommand struct {
	Destination string            `arg:"" help:"The destination. With --exchange it is the routing key, which can be empty."`
	Delay       duration          `arg:"" help:"The delay, such as 42s or 7d."`
	Body        *string           `help:"The body, up to 16 MiB. Default: the standard input." xor:"body"`
	BodyFile    string            `help:"Read the body from this file." type:"existingfile" xor:"body"`
	ContentType string            `help:"The content type." default:"text/plain"`
	Header      map[string]string `help:"A header, as NAME=VALUE. Separate several headers with semicolons. For a semicolon in a value, put a backslash before it." placeholder:"NAME=VALUE"`
	MessageID   string            `help:"The message's identifier. Default: a random one."`
	Slack       string            `help:"How much longer the message may wait to save hops: a percentage such as 1%, or a duration such as 5m."`
	Deadline    timeFlag          `help:"The time from which consumers send the message to their failed queue unhandled, such as \"2027-01-02 15:04\" in this machine's zone." placeholder:"TIME"`
	Declare     bool              `help:"Declare the ladder first, and connect it to --exchange. Adds only missing objects."`
	Exchange    *string           `help:"Send the message to this exchange of yours, which routes it when it is due." placeholder:"NAME"`
	ignoredYesFlag
}

func (publishCommand) Help() string {
	return `Exits with 0 once the broker has confirmed the message. The ladder must exist, unless you pass --declare. Take care with --declare:
with a wrong --levels it declares another ladder, in which no queue is bound. The message waits in the levels, even
with --max-holding-delay.

Examples:
  ladder publish email.delivery 42s --body hello
  ladder publish --exchange events order.expired 1h --body 17
  ladder publish billing 7d --content-type application/json < invoice.json`
}

// Validate is a kong hook. It rejects an empty --exchange, so that an unset shell variable does not
// send the message to a destination.
func (c *publishCommand) Validate() error {
	if c.Exchange != nil && *c.Exchange == "" {
		return errors.New("--exchange must not be empty")
	}
	return nil
}

func (c *publishCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	l, err := flags.ladder()
	if err != nil {
		return err
	}
	if err := checkDelay(l, c.Delay); err != nil {
		return err
	}
	if err := checkDeadline(c.Deadline); err != nil {
		return err
	}
	slack, err := parseSlack(c.Slack, time.Duration(c.Delay))
	if err != nil {
		return err
	}
	message := amqp.Publishing{MessageId: c.MessageID, ContentType: c.ContentType, Headers: amqp.Table{}}
	for name, value := range c.Header {
		if name != strings.TrimLeft(name, " ") { // kong has split a value such as "inline; filename=a"
			return fmt.Errorf(`%w: --header %.100q: a name must not begin with a space: write a semicolon in a value as \;`, errUsage, name)
		}
		message.Headers[name] = value
	}
	if message.Body, err = c.body(ctx, stdio.in); errors.As(err, new(tooLargeError)) {
		return fmt.Errorf("%w: the body %w", ladder.ErrMessageTooLarge, err)
	} else if err != nil {
		return err
	}
	if message.MessageId == "" {
		message.MessageId = rand.Text()
	}
	connection, _, err := flags.connection()
	if err != nil {
		return err
	}
	ctx, cancel := flags.withTimeout(ctx)
	defer cancel()
	due := time.Now().Add(time.Duration(c.Delay))
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{
		Connection: connection,
		Passive:    !c.Declare,
		Exchange:   optional.OrZero(c.Exchange),
	})
	if err != nil {
		return err
	}
	err = publisher.PublishAt(ctx, c.Destination, due, message, ladder.WithSlack(slack), ladder.WithDeadline(time.Time(c.Deadline)))
	err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx)))
	if err != nil {
		return withMissingLadderHint(l, err)
	}
	return c.printConfirmed(stdio.out, flags, message.MessageId, due)
}

func (c *publishCommand) printConfirmed(out io.Writer, flags *ladderFlags, id string, due time.Time) error {
	if flags.wantsJSON() {
		return writeJSON(out, struct {
			Destination string    `json:"destination"`
			Exchange    *string   `json:"exchange,omitempty"`
			MessageID   string    `json:"message_id"`
			NotBefore   time.Time `json:"not_before"`
		}{c.Destination, c.Exchange, id, due})
	}
	to := c.Destination
	if c.Exchange != nil {
		to = fmt.Sprintf("exchange %s with key %q", *c.Exchange, c.Destination)
	}
	_, err := fmt.Fprintf(out, "%s is confirmed, for %s at %s\n", id, to, due.Format(time.DateTime))
	return err
}

// checkDelay returns an error if delay is negative or exceeds the ladder's longest delay.
func checkDelay(l *ladder.Ladder, delay duration) error {
	if delay < 0 {
		return fmt.Errorf("%w: the delay %s is negative", errUsage, delay)
	}
	if _, err := l.Units(time.Duration(delay)); err != nil {
		return fmt.Errorf("%w: %s is longer than the %s of %s: use more levels", ladder.ErrDelayTooLong, delay, formatDuration(l.Horizon()), l)
	}
	return nil
}

// checkDeadline refuses a --deadline in the past, which is probably mistyped.
func checkDeadline(flag timeFlag) error {
	if deadline := time.Time(flag); !deadline.IsZero() && deadline.Before(time.Now()) {
		return fmt.Errorf("%w: --deadline %s is in the past: consumers would not handle the message", errUsage, formatLocalTime(deadline))
	}
	return nil
}

func (c *publishCommand) body(ctx context.Context, in io.Reader) ([]byte, error) {
	switch {
	case c.BodyFile != "":
		return readFile(ctx.Done(), c.BodyFile, maxBodyBytes)
	case c.Body != nil:
		return []byte(*c.Body), nil
	case isTerminal(in):
		return nil, fmt.Errorf("%w: the body is missing: pass --body or --body-file, or pipe it to the standard input", errUsage)
	}
	return readInput(ctx, "-", in, maxBodyBytes)
}
