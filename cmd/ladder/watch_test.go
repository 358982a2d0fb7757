package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestWatchOutlastsASilentBroker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		var screen strings.Builder
		calls := 0
		assert.NoError(t, watch(ctx, &ladderFlags{}, streams{out: &screen, err: &screen}, 20*time.Second, func(out io.Writer) error {
			calls++
			if calls == 1 {
				time.Sleep(time.Minute)
				return errors.New("no answer")
			}
			fmt.Fprintln(out, "back")
			return nil
		}))
		assert.Equal(t, "Waiting for the broker. Any numbers above are out of date.\nladder: no answer\nback\n", screen.String())
	})
}
