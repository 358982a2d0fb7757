package main

import (
	"context"
	"flag"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// To update the picture in the README, run `go test ./ladderui/example -run TestRun -timeout 20m
// -screenshot ../../docs/page.png`.
var screenshot = flag.String("screenshot", "", "write a screenshot of the page to this file")

func TestRun(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	printed := make(brokertest.Log, 10)
	ended := make(chan error, 1)
	url := broker.VHost(t)
	go func() { ended <- run(ctx, printed, url, broker.ManagementURL()) }()
	_, address, _ := strings.Cut(printed.WaitFor(t, "http://"), "http://")
	address, _, _ = strings.Cut("http://"+address, "\n")
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Second) {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, http.NoBody)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		page, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		if strings.Contains(string(page), "api.initech.example") && strings.Contains(string(page), "email.welcom</a>") {
			break
		}
		require.True(t, time.Now().Before(deadline), "%s", page)
	}
	if *screenshot != "" {
		time.Sleep(10 * time.Minute) // until the charts are full
		out, err := exec.CommandContext(ctx, "chromium", "--headless", "--no-sandbox", "--hide-scrollbars", "--window-size=1400,1080", "--screenshot="+*screenshot, address).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	stop()
	require.NoError(t, <-ended)
}
