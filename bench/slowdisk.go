package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// maxSyncDelay lets diskProbe end within a minute.
const maxSyncDelay = 50 * time.Millisecond

// slowSync is the source of a library that sleeps for DELAY nanoseconds before each sync. It is a
// string because Go accepts C files in a package only with cgo.
const slowSync = `#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int delayed(long call, int fd) {
	struct timespec left = {0, DELAY};
	while (nanosleep(&left, &left) != 0 && errno == EINTR) {}
	return syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
`

// slowDisk compiles slowSync into a directory. Without a delay, it returns no library.
func slowDisk(ctx context.Context, delay time.Duration, directory string) (testserver.Preload, error) {
	var none testserver.Preload
	switch {
	case delay == 0:
		return none, nil
	case delay < 0 || delay > maxSyncDelay:
		return none, fmt.Errorf("-sync-delay is %s; use 0 to %s", delay, maxSyncDelay)
	case os.Getenv("LADDER_AMQP_URL") != "":
		return none, errors.New("-sync-delay works only on brokers that bench starts: unset LADDER_AMQP_URL")
	}
	library := filepath.Join(directory, "slowsync.so")
	cc := exec.CommandContext(ctx, "cc", "-shared", "-fPIC", fmt.Sprint("-DDELAY=", delay.Nanoseconds()), "-o", library, "-xc", "-") //nolint:gosec // only a number comes from outside
	cc.Stdin, cc.Stderr = strings.NewReader(slowSync), os.Stderr
	if err := cc.Run(); err != nil {
		return none, fmt.Errorf("-sync-delay needs the C compiler cc, on Linux: %w", err)
	}
	return testserver.Preload{Library: library}, nil
}

// withSyncDelay stands between a section's name and the sync delay of its run.
const withSyncDelay = " with sync delay "

// forDisk adds a sync delay to the names of sections, so that they replace no results of another
// disk. It also drops their pictures and targets, which are for runs without a delay.
func forDisk(delay time.Duration, sections map[string]*section, order []string) (renamed map[string]*section, names []string) {
	if delay == 0 {
		return sections, order
	}
	renamed = make(map[string]*section)
	for _, name := range order {
		s := *sections[name]
		s.figures, s.targets = nil, nil
		name += withSyncDelay + delay.String()
		renamed[name], names = &s, append(names, name)
	}
	return renamed, names
}
