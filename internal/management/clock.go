package management

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"time"
)

// Time returns the API's time after a single request. The result can be two seconds behind; see
// [Client.ClockDifference].
func (c *Client) Time(ctx context.Context) (time.Time, error) {
	if err := c.ensureAccepted(ctx); err != nil {
		return time.Time{}, err
	}
	header, err := c.request(ctx, http.MethodGet, "/api/whoami", needsManagement, nil, nil)
	if err != nil {
		return time.Time{}, err
	}
	date, err := http.ParseTime(header.Get("Date"))
	if err != nil {
		return time.Time{}, fmt.Errorf("%w: the answers have no valid date: %w", ErrUnreachable, err)
	}
	return date, nil
}

// ClockDifference returns how far this machine's clock is ahead of the broker's, accurate to half a
// second. The broker's time comes from the Date header, which has whole seconds and is updated once
// a second. ClockDifference therefore polls for about a second, and uses the freshest reading.
func (c *Client) ClockDifference(ctx context.Context) (time.Duration, error) {
	least := time.Duration(math.MaxInt64)
	for begin := time.Now(); time.Since(begin) < 1100*time.Millisecond; time.Sleep(100 * time.Millisecond) {
		date, err := c.Time(ctx)
		if err != nil {
			return 0, err
		}
		least = min(least, time.Since(date))
	}
	return least - ClockAccuracy, nil
}

// ClockAccuracy is the most by which ClockDifference can be too low.
const ClockAccuracy = time.Second / 2
