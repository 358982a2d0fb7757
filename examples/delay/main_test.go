package main

import (
	"io"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// TestRun runs the README's program on a new virtual host.
func TestRun(t *testing.T) { //nolint:paralleltest // it takes the program's output
	url := brokertest.VHost(t)
	printed, output, err := os.Pipe()
	require.NoError(t, err)
	defer func(stdout *os.File) { os.Stdout = stdout }(os.Stdout)
	os.Stdout = output

	start, ended := time.Now(), make(chan error, 1)
	go func() { ended <- run(url) }()
	select {
	case err := <-ended:
		require.NoError(t, err)
	case <-time.After(3 * testwait.Limit):
		t.Fatal(brokertest.LostOrEarly + "the program has not ended")
	}
	assert.GreaterOrEqual(t, time.Since(start), 5*time.Second, brokertest.LostOrEarly)

	require.NoError(t, output.Close())
	text, err := io.ReadAll(printed)
	require.NoError(t, err)
	assert.Equal(t, "received order 17\n", string(text))
	assert.Zero(t, fixture.MessageCount(t, url, "mailer"), "a second run would get this message again")
}
