package main

import (
	"cmp"
	"context"
	"log"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
)

// A demo stands in for your application, its database and its customers' servers.
type demo struct {
	server *httptest.Server
	urls   sync.Map // by customer
}

// newDemo starts with two customers. The endpoint of "troubled" asks for a pause at each request.
func newDemo(steadyURL string) *demo {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /up", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("POST /overloaded", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusTooManyRequests)
	})
	d := &demo{server: httptest.NewServer(mux)}
	d.urls.Store("steady", cmp.Or(steadyURL, d.server.URL+"/up"))
	d.urls.Store("troubled", d.server.URL+"/overloaded")
	return d
}

func (d *demo) lookup(_ context.Context, customer string) (string, error) {
	value, _ := d.urls.Load(customer)
	url, _ := value.(string)
	return url, nil
}

// sampleEvents publishes two events a second for each customer, while the customers change.
func (d *demo) sampleEvents(publisher *ladder.Publisher) ladder.Part {
	return ladder.Task(func(ctx context.Context) error {
		log.Print("--- troubled answers 429, and only its own events wait")
		for order := range 6 {
			switch order {
			case 2:
				log.Print("--- visitor signs up")
				d.urls.Store("visitor", d.server.URL+"/up")
			case 4:
				log.Print("--- visitor leaves")
				d.urls.Delete("visitor")
			}
			for key := range d.urls.Range {
				customer, _ := key.(string)
				if err := publish(ctx, publisher, customer, map[string]any{"type": "order.placed", "order": order}); err != nil {
					return err
				}
			}
			time.Sleep(time.Second / 2)
		}
		log.Print("--- troubled changes its URL, and gets its six events in a few seconds; press Ctrl-C to stop")
		d.urls.Store("troubled", d.server.URL+"/up")
		return nil
	})
}
