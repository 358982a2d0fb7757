package brokertest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// A Clock is the wall clock of one private broker. It runs as fast as the machine's clock, which it
// never changes, and keeps its lead when the broker restarts.
type Clock struct {
	broker *Broker
	lead   time.Duration
	// leftovers are the files that libfaketime creates at each start of a local broker.
	leftovers []string
}

// PrivateWithClock is like [Private], for a broker whose clock the test can move. Without
// libfaketime, it skips or fails the test like [For].
func PrivateWithClock(tb testing.TB) (*Broker, *Clock) {
	tb.Helper()
	testserver.Slow(tb)
	found, err := filepath.Glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
	if err != nil || len(found) == 0 {
		testserver.GiveUp(tb, fmt.Errorf("libfaketime is %w: scripts/ensure-faketime installs it", testserver.ErrUnavailable))
	}
	// The monotonic clock can stay, because the tests' brokers run their timers by the wall clock.
	broker := clusterWith(tb, 1, testserver.Preload{
		Library: found[0],
		Env:     []string{"FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"},
	})[0]
	clock := &Clock{broker: broker}
	tb.Cleanup(func() {
		for _, file := range clock.leftovers {
			_ = os.Remove(file) // the list has duplicates
		}
	})
	return broker, clock
}

// sharedMemory finds the process ID in libfaketime's variable FAKETIME_SHARED.
var sharedMemory = regexp.MustCompile(`faketime_shm_(\d+)`)

// Now returns the broker's time.
func (c *Clock) Now() time.Time { return time.Now().Add(c.lead) }

// AdvanceTo moves the clock of the running broker forward, to less than a second before a time. It
// returns when the broker has noticed. Calls to the broker that are under way can time out.
func (c *Clock) AdvanceTo(ctx context.Context, to time.Time) error {
	// This monitor would make up for each second that the clock skips.
	const stopMonitor = "catch supervisor:terminate_child(sysmon_handler_sup, sysmon_handler_filter)"
	names, err := c.broker.evaluate(ctx, stopMonitor+`, os:getenv("FAKETIME_SHARED").`)
	if err != nil {
		return err
	}
	if id := sharedMemory.FindStringSubmatch(names); id != nil && strings.HasPrefix(c.broker.source, "local ") {
		c.leftovers = append(c.leftovers, "/dev/shm/faketime_shm_"+id[1], "/dev/shm/sem.faketime_sem_"+id[1])
	}
	c.lead = max(c.lead, time.Until(to).Truncate(time.Second))
	// Each broker has its own home directory, where libfaketime looks for this file.
	if _, err := c.broker.Shell(ctx, fmt.Sprintf("cd && echo +%.0f >lead && chmod 644 lead && mv lead .faketimerc", c.lead.Seconds())); err != nil {
		return err
	}
	noticed := fmt.Sprintf("true = erlang:system_time(second) >= %d.", c.Now().Unix())
	for {
		err := c.broker.Eval(ctx, noticed)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("brokertest: the broker's clock has not moved: %w", err)
		case <-time.After(pollInterval):
		}
	}
}
