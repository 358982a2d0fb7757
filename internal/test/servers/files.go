package main

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// dataParent returns the directory in which a server gets its own one.
func dataParent(ctx context.Context, durable bool) string {
	if durable {
		return "/var/tmp" // on disk, which /tmp often is not
	}
	return fastDirectory(ctx)
}

// fastDirectory returns a parent directory for a server's files. On Linux it is in memory if at
// least 4 GiB are free there, because servers often wait for the disk. Otherwise it is "", the
// default of os.MkdirTemp. In both cases, files survive a killed server.
func fastDirectory(ctx context.Context) string {
	const (
		memory = "/dev/shm"
		plenty = 4 << 20 // KiB
	)
	table, err := exec.CommandContext(ctx, "df", "-Pk", memory).Output()
	_, line, _ := strings.Cut(string(table), "\n")
	columns := strings.Fields(line) // device, size, used, free, percentage, directory
	if err != nil || len(columns) != 6 || columns[5] != memory {
		return ""
	}
	if free, err := strconv.Atoi(columns[3]); err != nil || free < plenty {
		return ""
	}
	return memory
}

// removeAll removes a directory. It retries until ctx ends, because a process that is still ending,
// such as a cancelled rabbitmqctl, can create files in it.
func removeAll(ctx context.Context, dir string) error {
	for {
		err := os.RemoveAll(dir)
		if err == nil {
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// lastLines returns enough of a log's end to hold a crash report of Erlang.
func lastLines(log []byte) string {
	const most = 8000
	if len(log) > most {
		log = log[len(log)-most:]
	}
	return string(bytes.TrimSpace(log))
}
