package brokertest

import (
	"context"
	"log"
	"os"
	"strings"
	"testing"
	"time"
)

// A Log receives the lines that a program logs.
type Log chan string

// Logged redirects the standard logger of package log to a Log until the test ends.
func Logged(t *testing.T) Log {
	t.Helper()
	lines := make(Log, 1000)
	log.SetOutput(lines)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	return lines
}

// RunUntil runs a program in its own virtual host until it logs text, then ends it.
func RunUntil(t *testing.T, run func(ctx context.Context, url string) error, text string) {
	t.Helper()
	logged := Logged(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	url := VHost(t)
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, url) }()
	logged.WaitFor(t, text)
	stop()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
}

// Write adds a line. Loggers call it once per line.
func (l Log) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// WaitFor waits for a line that contains text and returns it. With "" it returns the next line.
func (l Log) WaitFor(t *testing.T, text string) string {
	t.Helper()
	late := time.After(time.Minute)
	for {
		select {
		case line := <-l:
			if strings.Contains(line, text) {
				return line
			}
		case <-late:
			t.Fatalf("%snothing with %q was logged", LostOrEarly, text)
			return ""
		}
	}
}
