package main

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// output runs a command and returns its standard output. If the command fails, the error has all of
// its output.
func output(cmd *exec.Cmd) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.WaitDelay = time.Second // a child of a killed command can keep its output open
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w: %s%s",
			filepath.Base(cmd.Path), strings.Join(cmd.Args[1:], " "), err, stdout.Bytes(), bytes.TrimSpace(stderr.Bytes()))
	}
	return stdout.String(), nil
}
