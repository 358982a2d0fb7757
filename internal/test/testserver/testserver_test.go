package testserver_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// TestServersEndWithTheirProcess kills a process that has started a broker.
func TestServersEndWithTheirProcess(t *testing.T) {
	const variable = "TESTSERVER_VICTIM"
	if os.Getenv(variable) != "" {
		liveAndDie(t)
	}
	t.Parallel()
	testserver.Needed(t)
	victim := exec.CommandContext(testwait.Context(t), os.Args[0], "-test.run=^TestServersEndWithTheirProcess$")
	victim.Env = append(os.Environ(), variable+"=yes")
	stdout, err := victim.StdoutPipe()
	require.NoError(t, err)
	stderr, err := victim.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, victim.Start())
	address, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	address = strings.TrimSpace(address)
	if address == "PASS" {
		require.NoError(t, victim.Wait())
		t.Skip("no broker can be started here")
	}
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	require.NoError(t, conn.Close())

	require.NoError(t, victim.Process.Kill())
	complaints, err := io.ReadAll(stderr) // the program with the servers has the other end, too, until it has removed them
	require.NoError(t, err)
	require.NotContains(t, string(complaints), "servers:")
	require.Error(t, victim.Wait())
	_, err = net.Dial("tcp", address)
	require.Error(t, err)
}

// liveAndDie is the process to kill.
func liveAndDie(t *testing.T) {
	t.Helper()
	broker, err := brokertest.StartPrivate(t.Context())
	if err != nil {
		testserver.GiveUp(t, err)
	}
	fmt.Println(strings.TrimPrefix(broker.PrometheusURL(), "http://"))
	select {}
}

func TestUnknownProductsAndCommandsAreRefused(t *testing.T) {
	t.Parallel()
	_, err := testserver.Create(t.Context(), testserver.Order{Product: "Kafka"}, nil)
	require.ErrorContains(t, err, `no server is called "Kafka"`)
	_, err = new(testserver.Server).Do(t.Context(), "start")
	require.ErrorContains(t, err, "the server has been removed")
}
