package gate

import "time"

// A forecast adds up the deferred work of healthy keys by the second in which it returns. Work is
// measured as the time for which it keeps all handlers busy. The zero value is empty.
type forecast struct {
	start   time.Time // of seconds[0]
	seconds []time.Duration
}

// add records work that returns after a delay.
func (f *forecast) add(now time.Time, delay, work time.Duration) {
	f.advance(now)
	i := int((now.Sub(f.start) + delay) / time.Second)
	for len(f.seconds) <= i {
		f.seconds = append(f.seconds, 0)
	}
	f.seconds[i] += work
}

// untilIdle returns how soon the handlers run out of work. The current second counts as full,
// because some of its work has returned and may have been added again.
func (f *forecast) untilIdle(now time.Time) time.Duration {
	f.advance(now)
	end := time.Second
	for i := 1; i < len(f.seconds) && time.Duration(i)*time.Second <= end; i++ {
		end += f.seconds[i]
	}
	return end - now.Sub(f.start)
}

func (f *forecast) isEmpty(now time.Time) bool {
	f.advance(now)
	return len(f.seconds) == 0
}

// advance forgets the seconds that are over.
func (f *forecast) advance(now time.Time) {
	for len(f.seconds) > 0 && now.Sub(f.start) >= time.Second {
		f.start = f.start.Add(time.Second)
		f.seconds = f.seconds[1:]
	}
	if len(f.seconds) == 0 {
		f.start = now
	}
}
