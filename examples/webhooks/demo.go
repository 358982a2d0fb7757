package main

import (
	"context"
	"log"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
)

const samples = 12

// sampleEvents stands in for your application. The publisher gives each event its MessageId.
func sampleEvents(publisher *ladder.Publisher, destination string) ladder.Part {
	return ladder.Task(func(ctx context.Context) error {
		for i := range samples {
			event, err := ladder.JSONMessage(map[string]any{"type": "order.placed", "order": i + 1})
			if err != nil {
				return err
			}
			if err := publisher.Publish(ctx, destination, event); err != nil {
				return err
			}
		}
		return nil
	})
}

// builtIn starts two endpoints on the loopback interface. One of them accepts every event, which
// shows that the outage of the other does not affect it.
func builtIn() (urls map[string]string, stop func()) {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /steady", func(http.ResponseWriter, *http.Request) {})
	mux.Handle("POST /flaky", new(flaky))
	server := httptest.NewServer(mux)
	return map[string]string{"steady": server.URL + "/steady", "flaky": server.URL + "/flaky"}, server.Close
}

// A flaky endpoint is down for three seconds after its second event. Later it answers 429 once.
type flaky struct {
	mu        sync.Mutex
	accepted  int
	downUntil time.Time
	limited   bool
}

func (f *flaky) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case time.Now().Before(f.downUntil):
		w.WriteHeader(http.StatusServiceUnavailable)
	case f.accepted == samples/2 && !f.limited:
		f.limited = true
		log.Print("--- flaky asks for a pause of two seconds")
		w.Header().Set("Retry-After", "2")
		w.WriteHeader(http.StatusTooManyRequests)
	default:
		f.accepted++
		switch f.accepted {
		case 2:
			f.downUntil = time.Now().Add(3 * time.Second)
			log.Print("--- flaky goes down for three seconds")
		case samples:
			log.Printf("--- flaky has accepted %d events; press Ctrl-C to stop", samples)
		}
	}
}
