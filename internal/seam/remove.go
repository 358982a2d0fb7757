package seam

import (
	"errors"
	"fmt"
)

var errPartlyRemoved = errors.New("parts of the ladder may be deleted, and `ladder declare` restores them")

// PartlyRemoved adds the remedy, once, to the error of a removal that has begun to delete. It
// returns nil for nil.
func PartlyRemoved(err error) error {
	if err == nil || errors.Is(err, errPartlyRemoved) {
		return err
	}
	return fmt.Errorf("%w; %w", err, errPartlyRemoved)
}
