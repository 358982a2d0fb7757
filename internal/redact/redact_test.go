package redact_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/redact"
	"github.com/rabbitladder/ladder/internal/test/dumptest"
)

func TestErrorIsSafeToPrint(t *testing.T) {
	t.Parallel()
	lookup := &net.DNSError{Err: "no such host", Name: "rest-of-the-password"}
	err := redact.Error(lookup)
	assert.EqualError(t, err, "no such host")
	assert.ErrorIs(t, err, lookup)
	assert.Empty(t, dumptest.Exposed(err, lookup.Name))
}
