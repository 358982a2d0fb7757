package session

import (
	"fmt"
	"time"
)

// LeaveAfter drops the session unless the caller, who waits for the broker, calls answered() within
// the timeout. The timeout starts over if an alarm blocks the connection when it ends.
func (s *Session) LeaveAfter(timeout time.Duration) (answered func()) {
	done := make(chan struct{})
	go func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(timeout):
			}
			until, _ := s.Blocked()
			if until == nil {
				s.Drop(fmt.Errorf("a call has got no answer for %v", timeout))
				return
			}
			<-until
		}
	}()
	return func() { close(done) }
}
