package snapshot

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A fakeAPI has queues, each with a binding from an exchange of the same name.
type fakeAPI struct {
	names         []string
	totals        string // of the overview
	otherBindings int
	unlisted      string // a queue that only a request for it shows
	listingsFail  bool

	listings, singles atomic.Int64
}

const smallBroker = `{"queues": 900, "exchanges": 340}`

func newFakeAPI(queues int) *fakeAPI {
	api := &fakeAPI{totals: smallBroker}
	for i := range queues {
		api.names = append(api.names, fmt.Sprintf("shop.orders+%04d", i))
	}
	return api
}

func bindingOfName(name string) management.Binding {
	return management.Binding{Source: name, Destination: name, DestinationType: "queue"}
}

func (a *fakeAPI) client(t *testing.T) *broker.Client {
	t.Helper()
	mux := http.NewServeMux()
	answer := func(w http.ResponseWriter, value any) { assert.NoError(t, json.NewEncoder(w).Encode(value)) }
	list := func(path string, handle http.HandlerFunc) {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			a.listings.Add(1)
			if a.listingsFail || len(r.FormValue("name")) > broker.MaxPatternBytes {
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			handle(w, r)
		})
	}
	mux.HandleFunc("/api/overview", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprintf(w, `{"object_totals": %s}`, a.totals)
	})
	list("/api/queues/shop", func(w http.ResponseWriter, r *http.Request) {
		pattern := regexp.MustCompile(r.FormValue("name"))
		var items []management.Queue
		for _, name := range append(slices.Clone(a.names), "unrelated") {
			if pattern.MatchString(name) && name != a.unlisted {
				items = append(items, management.Queue{Name: name})
			}
		}
		answer(w, map[string]any{"page_count": 1, "items": items})
	})
	list("/api/bindings/shop", func(w http.ResponseWriter, _ *http.Request) {
		all := slices.Repeat([]management.Binding{bindingOfName("unrelated")}, a.otherBindings)
		for _, name := range a.names {
			all = append(all, bindingOfName(name), management.Binding{Source: "unrelated", Destination: name, DestinationType: "exchange"})
		}
		answer(w, all)
	})
	mux.HandleFunc("/api/{kind}/shop/{rest...}", func(w http.ResponseWriter, r *http.Request) {
		a.singles.Add(1)
		name, _, wantsBindings := strings.Cut(r.PathValue("rest"), "/")
		switch {
		case !slices.Contains(a.names, name):
			w.WriteHeader(http.StatusNotFound)
		case wantsBindings:
			answer(w, []management.Binding{bindingOfName(name)})
		default:
			answer(w, management.Queue{Name: name})
		}
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	api, err := management.New(management.Config{URL: server.URL})
	require.NoError(t, err)
	t.Cleanup(api.Close)
	client := &broker.Client{VHost: "shop", Management: api}
	client.Session.DialTimeout = time.Minute
	require.NoError(t, ReadOverview(t.Context(), client, New()))
	return client
}

func TestManyQueuesAreListed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		queues            int
		change            func(*fakeAPI)
		listings, singles int64
	}{
		"few":               {queues: 14, singles: 15},
		"many":              {queues: 300, listings: 6, singles: 1},
		"very many":         {queues: 3000, listings: 1, singles: 1},
		"on a stopped node": {queues: 20, change: func(a *fakeAPI) { a.unlisted = a.names[3] }, listings: 1, singles: 2},
		"a failed listing":  {queues: 20, change: func(a *fakeAPI) { a.listingsFail = true }, listings: 1, singles: 21},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			api := newFakeAPI(c.queues)
			if c.change != nil {
				c.change(api)
			}
			s := New()
			require.NoError(t, readQueues(t.Context(), api.client(t), s, append(slices.Clone(api.names), "missing")))
			assert.Equal(t, api.names, slices.Sorted(maps.Keys(s.Queue)))
			assert.Equal(t, c.listings, api.listings.Load())
			assert.Equal(t, c.singles, api.singles.Load())
		})
	}
}

func TestBindingsAreListedOnlyOnASmallBroker(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change            func(*fakeAPI)
		listings, singles int64
	}{
		"small":            {change: func(*fakeAPI) {}, listings: 2},
		"few exchanges":    {change: func(a *fakeAPI) { a.names = a.names[:15] }, singles: 30},
		"large":            {change: func(a *fakeAPI) { a.totals = `{"queues": 5000, "exchanges": 20}` }, singles: 40},
		"of unknown size":  {change: func(a *fakeAPI) { a.totals = "null" }, singles: 40},
		"many bindings":    {change: func(a *fakeAPI) { a.otherBindings = 6000 }, listings: 1, singles: 20},
		"a failed listing": {change: func(a *fakeAPI) { a.listingsFail = true }, listings: 2, singles: 40},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			api := newFakeAPI(20)
			c.change(api)
			client := api.client(t)
			s := New()
			require.NoError(t, readBindings(t.Context(), client, s, api.names))
			require.NoError(t, ReadOverview(t.Context(), client, s))
			incoming, err := fetchBindingsTo(t.Context(), client, api.names)
			require.NoError(t, err)
			assert.Len(t, s.Bindings, len(api.names))
			for _, name := range api.names {
				assert.Equal(t, []management.Binding{bindingOfName(name)}, s.Bindings[name])
				assert.Equal(t, []management.Binding{bindingOfName(name)}, incoming[name])
			}
			assert.Equal(t, c.listings, api.listings.Load())
			assert.Equal(t, c.singles, api.singles.Load())
		})
	}
}
