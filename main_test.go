package ladder_test

import (
	"os"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	if address := os.Getenv(serviceVariable); address != "" {
		serviceAndExit(address)
	}
	goleak.VerifyTestMain(m)
}
