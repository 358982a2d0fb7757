package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/management"
)

// isTimeout reports whether err is any kind of timeout. A context, a dial and a socket can share a
// deadline, and the error depends on which of them notices it first.
func isTimeout(err error) bool {
	return errors.As(err, new(deadline.Error)) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

// describeError returns the text to print for err. If the broker or its management API is
// unreachable, the text says which of the two.
func (f *ladderFlags) describeError(err error) string {
	const noBroker = "the broker cannot be reached: "
	why := strings.TrimPrefix(err.Error(), "ladder: ") // the prefix of the library's errors
	switch {
	case exitCode(err) != exitUnreachable || errors.Is(err, errDatabaseUnreachable):
		return why
	case !isTimeout(err):
		return noBroker + why
	case errors.Is(err, management.ErrUnreachable):
		noAPI := management.ErrUnreachable.Error() + ": "
		return noAPI + f.describeTimeout(err) + ": " + strings.Replace(why, noAPI, "", 1)
	}
	return noBroker + f.describeTimeout(err) + ": " + why
}

// describeTimeout says how long the command has waited for an answer.
func (f *ladderFlags) describeTimeout(err error) string {
	if limit, ok := errors.AsType[deadline.Error](err); ok && time.Duration(limit) != f.Timeout {
		return fmt.Sprintf("it has not answered within %s (--timeout is %s)", time.Duration(limit), f.Timeout)
	}
	return fmt.Sprintf("it has not answered within %s (--timeout)", f.Timeout)
}
