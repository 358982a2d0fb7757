package main

import (
	"fmt"
	"io"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/ops"
)

type permissionsCommand struct {
	Role    string   `arg:"" help:"The role: ${enum}." enum:"publisher,consumer,operator,reader"`
	Queue   []string `help:"The queues that a consumer's user consumes, or that an operator looks after."`
	Passive bool     `help:"For a passive publisher or consumer, which declares nothing."`
	User    string   `help:"Print the rabbitmqctl command for this user." placeholder:"USER"`
	VHost   string   `help:"The virtual host of --user. Default: that of --url." name:"vhost"`
	bindingFlag
	exchangeFlag
}

func (permissionsCommand) Help() string {
	return `Examples:
  ladder permissions publisher --passive
  ladder permissions publisher --exchange events
  ladder permissions consumer --queue mailer --user shop
  ladder permissions consumer --queue mailer --binding 'mailer={"exchange":"events","kind":"topic","key":"order.#"}'
  ladder permissions reader --user support

The rabbitmqctl command replaces all permissions that the user has in the virtual host. An operator's user also needs the tag
monitoring, for the management API. With --queue, the operator can also declare and isolate those queues, and list and replay their
failed messages. A reader can only read the journal. Add --journal for a consumer that writes to it.

With --exchange, each role but the reader can write to that exchange. A consumer needs that only if its user also publishes there.

` + bindingHelp + `

The queue of a --binding must be a --queue. A consumer or an operator can then bind to that exchange, with any key. If you name
the kind, the user can also declare and delete the exchange. A passive consumer needs and gets nothing more. If the user has a topic
permission for the exchange, its read pattern must match the binding key.

If a pattern exceeds the 1,024 bytes that RabbitMQ accepts from 4.2.8 and 4.3.2, the command warns. It still prints the pattern,
because older versions accept it.`
}

func (c *permissionsCommand) Run(flags *ladderFlags, stdio streams) error {
	l, err := flags.ladder()
	if err != nil {
		return err
	}
	exchanges, err := c.exchanges(l)
	if err != nil {
		return err
	}
	var p ops.Permissions
	switch {
	case c.Role == "publisher":
		p = ops.PublisherPermissions(l, c.Passive)
	case c.Role == "operator":
		p = ops.OperatorPermissions(l, c.Queue...)
	case c.Role == "reader":
		p = ops.JournalReaderPermissions(l)
	case len(c.Queue) == 0:
		return fmt.Errorf("%w: a consumer needs --queue", errUsage)
	default:
		p = ops.ConsumerPermissions(l, c.Queue, c.Passive)
	}
	if c.Role != "reader" {
		p = p.WithExchanges(l, exchanges, c.Passive)
	}
	if p, err = c.withBindings(l, p); err != nil {
		return err
	}
	switch {
	case flags.wantsJSON():
		err = writeJSON(stdio.out, p)
	case c.User != "":
		vhost := c.VHost
		if vhost == "" {
			if vhost, err = flags.vhost(); err != nil {
				return err
			}
		}
		err = printPermissions(stdio.out, vhost, c.User, p)
	default:
		_, err = fmt.Fprintf(stdio.out, "configure  %s\nwrite      %s\nread       %s\n", p.Configure, p.Write, p.Read)
	}
	warnIfTooLong(stdio, "", p)
	return err
}

// withBindings returns p plus the permissions that the role needs for --binding.
func (c *permissionsCommand) withBindings(l *ladder.Ladder, p ops.Permissions) (ops.Permissions, error) {
	hasQueues := c.Role == "consumer" || c.Role == "operator"
	if len(c.Binding) > 0 && !hasQueues {
		return p, fmt.Errorf("%w: --binding is for a consumer or an operator, not for a %s", errUsage, c.Role)
	}
	byQueue, err := c.bindings(c.Queue, "--queue")
	if err != nil {
		return p, err
	}
	var bindings []ladder.ExchangeBinding
	for _, queue := range sortedKeys(byQueue) {
		bindings = append(bindings, byQueue[queue]...)
	}
	extended, err := p.WithBindings(l, bindings)
	if c.Role == "consumer" && c.Passive {
		return p, err
	}
	return extended, err
}

// printPermissions prints the rabbitmqctl command that sets a user's permissions.
func printPermissions(out io.Writer, vhost, user string, p ops.Permissions) error {
	arguments := suggest.Arguments(suggest.Quote, user, p.Configure, p.Write, p.Read)
	_, err := fmt.Fprintf(out, "rabbitmqctl set_permissions %s%s\n", suggest.VHost("-p", vhost), arguments)
	return err
}

// warnIfTooLong warns if a permission pattern is too long for recent versions of RabbitMQ. This is
// not an error, because older versions accept the pattern.
func warnIfTooLong(stdio streams, whose string, p ops.Permissions) {
	if err := p.Validate(); err != nil {
		fmt.Fprintf(stdio.err, "Warning%s: %v\n", whose, err)
	}
}
