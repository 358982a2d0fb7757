package ops

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestWhichBacklogsAreAtRisk(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	ttl := management.Definition{"x-message-ttl": 1e4}
	for name, c := range map[string]struct {
		arguments           management.Definition
		kind                string
		messages, consumers int64
		held, paused        bool
		findings, notes     int
	}{
		"held":                       {arguments: ttl, messages: 1, held: true, findings: 1},
		"held, and all have expired": {arguments: ttl, held: true, findings: 1},
		"held during a probe":        {arguments: ttl, consumers: 1, held: true, findings: 1},
		"held without limits":        {messages: 1, held: true},
		"held and paused":            {arguments: ttl, messages: 1, held: true, paused: true},
		"rejects when full":          {arguments: management.Definition{"x-max-length": 5.0, "x-overflow": "reject-publish"}, held: true},
		"expires":                    {arguments: management.Definition{"x-expires": 1e4}, held: true, findings: 1},
		"expires, but is subscribed": {arguments: management.Definition{"x-expires": 1e4}, consumers: 1, held: true},
		"expires after a minute":     {arguments: management.Definition{"x-expires": 6e4}, held: true},
		"no consumer":                {arguments: ttl, messages: 1, notes: 1},
		"empty":                      {arguments: ttl},
		"busy":                       {arguments: ttl, messages: 1, consumers: 1},
		"stream":                     {arguments: management.Definition{"x-max-length-bytes": 1e9}, kind: "stream", messages: 1},
	} {
		s := snapshot.New()
		s.Consumers.Queues = []management.Queue{{Name: "mailer", Type: c.kind, Arguments: c.arguments, Messages: &c.messages, Consumers: &c.consumers}}
		if c.held {
			s.Consumers.HeldBack = []string{"mailer"}
		}
		if c.paused {
			s.Consumers.Paused = map[entry.Names]snapshot.Pause{entry.Of(l.String(), "mailer"): {}}
		}
		d := &diagnosis{ladder: l, snapshot: s}
		d.checkHeldBack()
		assert.Len(t, d.findings, c.findings, name)
		assert.Len(t, backlogNotes(l, s), c.notes, name)
	}
}
