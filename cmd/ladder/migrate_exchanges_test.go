package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMigrateConnectsExchanges(t *testing.T) {
	t.Parallel()
	h := newEventsHost(t)
	h.do("--name old declare --exchange shop.events")

	r := h.run("--queue-type classic migrate --from-name old --from-queue-type quorum")
	assert.Equal(t, exitUsage, r.code)
	assert.Regexp(t, "cannot take over the exchanges of old.2x100ms.*shop.events.*quorum queues", r.err)
	assert.NotContains(t, h.objects(), "ladder.2x100ms")

	elsewhere := h
	elsewhere.url = h.broker.VHost(t)
	for _, step := range []string{"migrate", "migrate --switched --yes"} {
		r = elsewhere.run(step+" --from-name old --from-url", h.url, "--from-management-url", h.broker.ManagementURL())
		assert.Equal(t, exitFailed, r.code)
		assert.Contains(t, r.err, `exchange "shop.events", which is missing in the virtual host of the new ladder`)
	}

	assert.Equal(t, "exchange shop.events is connected to ladder.2x100ms\n", h.do("migrate --from-name old").err)
	h.do("publish --exchange shop.events order.expired 100ms")
	h.expect("order.expired", "input")
}
