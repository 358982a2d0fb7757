package ladderwatermill_test

import (
	"log"
	"net/http"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// restart is the argument that makes this program ask the running tests to restart the broker.
// Watermill's tests restart it with a command.
const restart = "restart"

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == restart {
		response, err := http.Post(os.Args[2], "", nil)
		if err != nil {
			log.Fatal(err)
		}
		if err := response.Body.Close(); err != nil || response.StatusCode != http.StatusOK {
			log.Fatal(response.Status, err)
		}
		return
	}
	// Watermill's test leaks this goroutine.
	brokertest.Main(m, goleak.IgnoreTopFunction("github.com/ThreeDotsLabs/watermill/pubsub/tests.TestReconnect.func2"))
}
