package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFaultCleanEndsTheFinding(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := func(arguments ...string) ran { return command(t, append(flags, arguments...)...) }
	require.Equal(t, exitOK, do("declare", "--consumer", "pod-1=price").code)
	assert.Equal(t, "nothing was deleted\n", do("clean").out)
	_, err := channel(t, address).QueueDelete("pod-1", false, false, false)
	require.NoError(t, err)
	eventually(t, func() bool { return strings.Contains(do("verify").out, "leftovers") })

	r := do("clean")
	require.Equal(t, exitOK, r.code, r.err)
	assert.Equal(t, `queue pod-1.failed is deleted
queue ladder.5x100ms.level-entry.pod-1 is deleted
exchange ladder.5x100ms.level-entry.pod-1 is deleted
exchange ladder.5x100ms.buffer.pod-1 is deleted
`, r.out)
	r = do("verify")
	assert.Equal(t, exitOK, r.code, r.out)
}
