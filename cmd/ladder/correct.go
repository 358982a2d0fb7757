package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
)

// replayWithNewBody replays one failed message, and replaces its body with the file of --body.
func (c *failedReplayCommand) replayWithNewBody(ctx context.Context, flags *ladderFlags, stdio streams, selection filter) error {
	if len(c.MessageID) != 1 {
		return fmt.Errorf("%w: --body needs one --message-id, because it corrects one message", errUsage)
	}
	body, err := readNewBody(*c.Body, stdio.in)
	if err != nil {
		return fmt.Errorf("%w: --body %q: %w", errUsage, *c.Body, err)
	}
	o, _, err := flags.operator(logTo(stdio.err))
	if err != nil {
		return err
	}
	defer o.Close()
	o, verb := c.configureReplay(o, flags, stdio, selection)
	result, err := o.CorrectFailed(ctx, c.Queue, selection.matchesFailed, body)
	result = selection.withSearchErrors(result)
	if err == nil && result.Done == 0 && len(result.Errors) == 0 {
		fmt.Fprintf(stdio.err, "ladder: nothing was corrected: no matching failed message of %s has the identifier %q\n", c.Queue, c.MessageID[0])
		return errors.Join(errFindings, errReported)
	}
	return reportResult(stdio, flags, verb, result, err)
}

// readNewBody reads a file, or the standard input if path is "-".
func readNewBody(path string, in io.Reader) ([]byte, error) {
	body, err := readInput(path, in, maxBodyBytes)
	switch {
	case errors.As(err, new(*os.PathError)):
		return nil, fmt.Errorf("must be a file, or - for the standard input: %w", err)
	case err != nil:
		return nil, err
	case len(body) == 0: // for example, the previous command in a pipeline failed
		return nil, errors.New("must not be empty, because the old body would be lost")
	}
	return body, nil
}
