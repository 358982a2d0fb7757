package main

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPermissionsOfManyQueuesFitOrSayWhyNot(t *testing.T) {
	t.Parallel()
	var similar, unrelated []string
	for i := range 200 {
		similar, unrelated = append(similar, fmt.Sprintf("tenant.%03d", i)), append(unrelated, rand.Text())
	}
	r := command(t, "permissions", "consumer", "--queue", strings.Join(similar, ","))
	assert.Equal(t, ran{0, r.out, ""}, r)
	assert.Contains(t, r.out, `configure  ^(ladder\.25x1s\.|tenant\.[01][0-9][0-9](\.failed)?$)`)

	long := strings.Repeat("q", 255) // its failed queue has a hash
	assert.Contains(t, command(t, "permissions", "operator", "--queue", strings.Join(append(similar, long), ",")).out, "ladder-sha256")

	r = command(t, "permissions", "operator", "--queue", strings.Join(unrelated, ","))
	assert.Zero(t, r.code)
	assert.Contains(t, r.err, "divide the queues among several users")
	assert.NotEmpty(t, r.out, "earlier brokers accept them")
}
