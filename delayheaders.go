package ladder

import (
	"time"

	"github.com/rabbitladder/ladder/internal/wire"
)

// withDelayFromHeaders applies the headers x-delay and x-opt-delivery-time to a new message. It also
// returns the name of the header that has set the due time, or "".
func (m Message) withDelayFromHeaders(calledAt time.Time) (_ Message, header string, _ error) {
	headers := m.Publishing.Headers
	m.Publishing.Headers = wire.WithoutPluginDelay(headers) // wire.Prepare drops the other header
	if m.Delay != 0 && !m.At.IsZero() {
		return m, "", nil // the message is invalid
	}
	delay := wire.RequestedDelay(headers[wire.HeaderPluginDelay], headers[wire.HeaderReceivedDelay])
	givesNoDelay := m.Delay == 0 && m.At.IsZero()
	if delay > 0 && givesNoDelay {
		m.Delay = delay
		header = wire.HeaderPluginDelay
	}
	at, err := wire.RequestedTime(headers[wire.HeaderDeliveryTime])
	if at.After(m.At) && at.After(calledAt.Add(max(m.Delay, 0))) {
		m.Delay = 0
		m.At = at
		header = wire.HeaderDeliveryTime
	}
	return m, header, err
}
