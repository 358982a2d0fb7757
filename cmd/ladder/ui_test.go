package main

import (
	"context"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestUI(t *testing.T) {
	t.Parallel()
	timers := newTimerFixture(t)
	timers.schedule(timers.pool, "trial-ending:42", time.Hour, "")
	flags, _ := at(t)
	require.Equal(t, exitOK, command(t, append(flags, "declare")...).code)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, printed := io.Pipe()
	done := make(chan int)
	go func() {
		done <- run(ctx, append(flags, "--database", timers.url, "--schema", timers.schema, "ui"), streams{strings.NewReader(""), printed, io.Discard})
	}()
	text := make([]byte, 200)
	n, err := out.Read(text)
	require.NoError(t, err)
	address := regexp.MustCompile(`http://127\.0\.0\.1:\d+/`).FindString(string(text[:n]))
	require.NotEmpty(t, address, "%s", text[:n])
	get := func(url string) (int, string) {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close() //nolint:errcheck // it was read
		page, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, string(page)
	}
	status, _ := get(address)
	require.Equal(t, http.StatusNotFound, status, "it needs the whole address")
	secret := regexp.MustCompile(`http://\S+`).FindString(string(text[:n]))
	_, page := get(secret)
	require.Contains(t, page, "none waits for your decision")
	_, page = get(secret + "timers?destination=reminders")
	require.Contains(t, page, "trial-ending:42")
	cancel()
	require.Equal(t, exitOK, <-done)

	r := command(t, "ui", "--port", "99999")
	require.Equal(t, exitUsage, r.code)
	require.Contains(t, r.err, "--port 99999")
	r = command(t, "ui", "--listen", ":8090")
	require.Equal(t, exitUsage, r.code)
	require.Contains(t, r.err, `--listen ":8090": must be an IP address`)
}
