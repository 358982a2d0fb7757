package main

import (
	"testing"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) { //nolint:paralleltest // it redirects the log
	brokertest.RunUntil(t, run, "Hello! (attempt 3)")
}
