package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/rabbitladder/ladder/internal/text/content"
)

// Size limits of the command's inputs.
const (
	maxConfigBytes = 1 << 20
	// maxSettingBytes limits each configuration string, as kong splits lists in quadratic time.
	maxSettingBytes = 32 << 10
	maxPEMBytes     = 16 << 20
	maxBodyBytes    = 16 << 20 // a publisher's default limit for a message
	maxExportBytes  = 256 << 20
	maxAnswerBytes  = 4 << 10 // the answer to a prompt; terminals limit a line to this size
)

// A tooLargeError reports that an input is too large. Its value is the limit in bytes.
type tooLargeError int

func (e tooLargeError) Error() string { return fmt.Sprintf("must have at most %d MiB", e>>20) }

// readAll is like io.ReadAll, but fails if the input exceeds limit bytes. It rejects an oversized
// regular file without reading it.
func readAll(in io.Reader, limit int) ([]byte, error) {
	const partSize = 64 << 10
	next := partSize
	if file, ok := in.(*os.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			if info.Size() > int64(limit) {
				return nil, tooLargeError(limit)
			}
			next += int(info.Size()) // read the whole file into the first part, to avoid a copy
		}
	}
	// Read in parts. io.ReadAll would use twice the memory before an oversized input is rejected.
	var parts [][]byte
	for size := 0; size <= limit; next = partSize {
		part := make([]byte, next)
		n, err := io.ReadFull(in, part)
		parts = append(parts, part[:n])
		size += n
		switch {
		case err == nil || size > limit:
		case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
			if len(parts) == 1 && n >= partSize {
				return parts[0], nil
			}
			return slices.Concat(parts...), nil
		default:
			return nil, err
		}
	}
	return nil, tooLargeError(limit)
}

// errInterrupted ends a command that was waiting for its input or for an answer.
var errInterrupted = errors.New("interrupted: nothing was changed")

// interruptibly returns the result of read, or errInterrupted once done is closed. A blocked read
// cannot be canceled on all systems, so it is left running until the process exits.
func interruptibly[T any](done <-chan struct{}, read func() (T, error)) (T, error) {
	var value, none T
	var err error
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		value, err = read()
	}()
	select {
	case <-finished:
	case <-done:
	}
	// Prefer the interrupt. Ctrl-C also ends the writer of a pipe, so the input may be incomplete.
	select {
	case <-done:
		return none, errInterrupted
	default:
		return value, err
	}
}

// readFile reads a file. Closing done ends the wait for a pipe or a terminal. A regular file is
// read even then, because an interrupted command needs its certificates to write to the journal.
func readFile(done <-chan struct{}, path string, limit int) ([]byte, error) {
	if isRegularFile(path) {
		done = nil
	}
	return interruptibly(done, func() ([]byte, error) {
		file, err := os.Open(path) //nolint:gosec // G304: the user says which
		if err != nil {
			return nil, err
		}
		defer func() { _ = file.Close() }()
		return readAll(file, limit)
	})
}

func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// readInput is like readFile, but reads the standard input if path is "-".
func readInput(ctx context.Context, path string, in io.Reader, limit int) ([]byte, error) {
	if path == "-" {
		return interruptibly(ctx.Done(), func() ([]byte, error) { return readAll(in, limit) })
	}
	return readFile(ctx.Done(), path, limit)
}

// decodeText returns the text of a file in UTF-8, without a byte order mark. The file must be
// UTF-8, or UTF-16 with such a mark.
func decodeText(file []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), file)
	if err != nil {
		return nil, err
	}
	return text, content.CheckText(text)
}
