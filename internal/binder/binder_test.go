package binder_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
)

// The limits within which a running consumer repairs its route.
const (
	objectLimit  = 20 * time.Second
	bindingLimit = 2 * time.Minute
)

var (
	routes = route.Ladder{Name: "l", Levels: 2, Delivery: "l.delivery", Unroutable: "l.unroutable"}
	target = routes.To("q")

	permanent  = declare.QueueInfo{}
	temporary  = declare.QueueInfo{Temporary: true}
	shortLived = declare.QueueInfo{Temporary: true, Ephemeral: true}

	errInvalid = errors.New("invalid destination")
)

type twoLevels struct{}

func (twoLevels) BindingKey(destination string) (string, error) {
	if strings.Contains(destination, "#") {
		return "", errInvalid
	}
	return "*.*." + destination, nil
}

func (twoLevels) RetryDestination(queue string) string { return entry.RetryPrefix + queue }

func direct(destination string) route.Bind {
	return route.Bind{Source: routes.Delivery, Key: "*.*." + destination, Destination: target.Name}
}

func through(exchange, destination string) route.Bind {
	return route.Bind{Source: routes.Delivery, Key: "*.*." + destination, Destination: exchange, ToExchange: true}
}

// split returns the bindings of a destination on the route through the splitter.
func split(destination string) []route.Bind {
	undelayed := route.Bind{Source: target.Names.Splitter(), Key: "0.0." + destination, Destination: target.Name}
	return []route.Bind{through(undelayed.Source, destination), undelayed}
}

func shared(destination string) []route.Bind {
	output := route.Bind{Source: entry.SharedQueue(routes.Name), Key: "*.*." + destination, Destination: target.Name}
	return []route.Bind{through(target.Names.Presence(), destination), output}
}

// A site is a broker with a ladder and the user's queue.
type site struct {
	*broker
	t      *testing.T
	on     *session.Session
	config binder.Config
}

// withSite runs a test on a virtual clock.
func withSite(t *testing.T, test func(*site)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &broker{
			objects:  map[object]bool{exchange(routes.Delivery): true, queue(target.Name): true},
			bindings: map[route.Bind]bool{},
		}
		test(&site{broker: b, t: t, on: b.connect(t), config: binder.Config{
			Ladder:       twoLevels{},
			Target:       target,
			Destinations: []string{"a", "b"},
			HasEntries:   true,
			AsMismatch:   func(err error, _, _ string, _ map[string]any) error { return err },
			Logger:       slog.New(slog.DiscardHandler),
		}})
	})
}

// SetUp declares the ladder.
func (s *site) SetUp(context.Context, *session.Session) error {
	s.update(func() { s.objects[exchange(routes.Delivery)] = true })
	return nil
}

func (*site) Needs() session.Setup { return nil }

func (s *site) forbid(name string) { s.update(func() { s.forbidden = name }) }

func (s *site) start(b *binder.Binder, c binder.StartOptions) error {
	c.LadderSetup = s
	defer b.Finish(s.t.Context(), s.on)
	return b.Start(s.t.Context(), s.on, c)
}

// run starts a consumer's binder, which keeps the queue bound until the test ends.
func (s *site) run(info declare.QueueInfo) *binder.Binder {
	b := binder.New(s.config)
	require.NoError(s.t, s.start(b, binder.StartOptions{Queue: info}))
	var running sync.WaitGroup
	running.Go(func() { b.KeepBound(s.t.Context(), s.on) })
	s.t.Cleanup(running.Wait)
	s.t.Cleanup(b.Stop)
	return b
}

func (s *site) retriesUseEntry(b *binder.Binder) bool {
	return b.RetriesUseEntry(s.t.Context(), func(context.Context) (*session.Session, error) { return s.on, nil })
}

func (s *site) assertHas(objects route.Objects, context ...any) {
	s.t.Helper()
	for _, step := range objects {
		assert.True(s.t, s.has(step), "%+v is missing %v", step, context)
	}
}

func TestKindOf(t *testing.T) {
	t.Parallel()
	hour := time.Hour.Milliseconds()
	rejects := map[string]any{"x-max-length": int64(9), "x-overflow": "reject-publish"}
	for name, test := range map[string]struct {
		info declare.QueueInfo
		want route.Kind
	}{
		"permanent":            {permanent, route.Permanent},
		"auto-delete":          {shortLived, route.ShortLived},
		"rejects when full":    {declare.QueueInfo{Temporary: true, Ephemeral: true, Arguments: rejects}, route.Permanent},
		"expires in an hour":   {declare.QueueInfo{Temporary: true, Classic: true, Arguments: map[string]any{"x-expires": hour}}, route.ShortLived},
		"expires later":        {declare.QueueInfo{Temporary: true, Classic: true, Arguments: map[string]any{"x-expires": hour + 1}}, route.Temporary},
		"quorum, and expiring": {declare.QueueInfo{Temporary: true, Arguments: map[string]any{"x-expires": hour}}, route.Temporary},
	} {
		assert.Equal(t, test.want, binder.KindOf(test.info), name)
	}
}

func TestStartBuildsTheRouteOfItsKind(t *testing.T) {
	t.Parallel()
	for want, test := range map[route.Route]struct {
		info     declare.QueueInfo
		bindings []route.Bind
	}{
		route.Split:  {permanent, split("a")},
		route.Shared: {shortLived, shared("a")},
		route.Direct: {temporary, []route.Bind{direct("a")}},
	} {
		withSite(t, func(s *site) {
			s.update(func() { s.bindings[direct("a")] = true })
			b := s.run(test.info)
			s.assertHas(target.Objects(want))
			assert.ElementsMatch(s.t, test.bindings, s.bindingsWith("a"))
			assert.True(s.t, s.has(direct(entry.RetryPrefix+target.Name)))
			assert.Equal(s.t, want.UsesEntry(), s.has(target.EntryQueue()))
			assert.True(s.t, b.FollowsRoute())
		})
	}
}

func TestRenewalRestoresEachObject(t *testing.T) {
	t.Parallel()
	for r, info := range map[route.Route]declare.QueueInfo{route.Split: permanent, route.Shared: shortLived} {
		withSite(t, func(s *site) {
			s.run(info)
			time.Sleep(bindingLimit)
			bindings := s.bindingsWith("a")
			for _, step := range target.Objects(r) {
				s.remove(step)
				if _, isBinding := step.(route.Bind); isBinding {
					synctest.Sleep(bindingLimit)
				} else {
					synctest.Sleep(objectLimit)
				}
				s.assertHas(target.Objects(r), "after deleting", step)
				assert.ElementsMatch(s.t, bindings, s.bindingsWith("a"), "after deleting %+v", step)
			}
		})
	}
}

func TestOnlyAStartDeclaresAMissingLadder(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		delivery := route.Exchange{Name: routes.Delivery}
		s.remove(delivery)
		b := s.run(permanent)
		assert.ElementsMatch(s.t, split("a"), s.bindingsWith("a"))

		s.remove(delivery)
		synctest.Sleep(bindingLimit)
		require.ErrorIs(s.t, b.Err(), session.ErrMissing)
		assert.False(s.t, s.has(delivery))

		require.NoError(s.t, s.SetUp(s.t.Context(), s.on))
		synctest.Sleep(objectLimit)
		require.NoError(s.t, b.Err())
		assert.ElementsMatch(s.t, split("a"), s.bindingsWith("a"))
	})
}

func TestPassiveConsumerWritesNothing(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		require.NoError(s.t, binder.New(s.config).BindForPassive(s.t.Context(), s.on, route.Permanent))
		s.update(func() { s.writes = 0 })
		s.config.Passive = true
		b := binder.New(s.config)
		require.NoError(s.t, s.start(b, binder.StartOptions{}))
		assert.True(s.t, s.retriesUseEntry(b))
		b.BindRetries(s.t.Context(), s.on, true)
		s.update(func() { assert.Zero(s.t, s.writes) })
	})
}

func TestTemporaryQueueGetsItsEntryAtTheFirstRetry(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		b := s.run(shortLived)
		time.Sleep(bindingLimit)
		assert.False(s.t, s.has(target.EntryQueue()))
		assert.True(s.t, s.retriesUseEntry(b))
		s.assertHas(target.Entry())
	})
}

func TestRetriesAvoidAnEntryThatDoublesThem(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		b := s.run(permanent)
		key := "0.1." + b.EntryDestination()
		b.DetectDuplicateRetry(target.Names.Queue(), key)
		assert.True(s.t, s.retriesUseEntry(b))
		b.DetectDuplicateRetry(routes.Delivery, key)
		assert.False(s.t, s.retriesUseEntry(b))
	})
}

func TestRefusedRouteIsReplacedByADirectBinding(t *testing.T) {
	t.Parallel()
	for forbidden, info := range map[string]declare.QueueInfo{
		target.Names.Queue():           permanent,
		target.Names.Input():           permanent,
		entry.SharedQueue(routes.Name): shortLived,
	} {
		withSite(t, func(s *site) {
			s.forbid(forbidden)
			s.run(info)
			assert.Equal(s.t, []route.Bind{direct("a")}, s.bindingsWith("a"), forbidden)
		})
	}
}

func TestExistingRouteGetsNoDirectBindingBesideIt(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		require.NoError(s.t, binder.New(s.config).Bind(s.t.Context(), s.on, route.Permanent))
		s.forbid(target.Names.Input())
		require.ErrorIs(s.t, binder.New(s.config).Bind(s.t.Context(), s.on, route.Permanent), binder.ErrOtherRoute)
		b := s.run(permanent)
		require.ErrorIs(s.t, b.Err(), binder.ErrOtherRoute)
		assert.ElementsMatch(s.t, split("a"), s.bindingsWith("a"))
	})
}

func TestBadDestinationStopsNoOthers(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		s.config.Destinations = []string{"a.#", "secret", "b"}
		s.forbid("*.*.secret")
		err := binder.New(s.config).Bind(s.t.Context(), s.on, route.Permanent)
		require.ErrorIs(s.t, err, errInvalid)
		require.ErrorIs(s.t, err, session.ErrAccessRefused)
		require.ErrorContains(s.t, err, `destination "secret"`)
		assert.ElementsMatch(s.t, split("b"), s.bindingsWith("b"))
	})
}

func TestRefusalEndsOnlyTheFirstStart(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		s.forbid("*.*.a")
		b := binder.New(s.config)
		require.ErrorIs(s.t, s.start(b, binder.StartOptions{}), session.ErrAccessRefused)
		require.NoError(s.t, s.start(b, binder.StartOptions{WasReady: true}))
		require.ErrorIs(s.t, b.Err(), session.ErrAccessRefused)
	})
}

func TestIsolationSwitchesTheUndelayedMessages(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		s.config.Destinations = nil
		s.update(func() { s.bindings[direct("a")] = true })
		keys := []string{"*.*.a"}
		require.NoError(s.t, binder.New(s.config).Isolate(s.t.Context(), s.on, keys))
		assert.Equal(s.t, []route.Bind{through(target.Names.Splitter(), "a")}, s.bindingsWith("a"))
		require.NoError(s.t, binder.New(s.config).EndIsolation(s.t.Context(), s.on, keys))
		assert.ElementsMatch(s.t, split("a"), s.bindingsWith("a"))
	})
}

func TestUnbindRemovesEachRoute(t *testing.T) {
	t.Parallel()
	for _, kind := range []route.Kind{route.Permanent, route.Temporary, route.ShortLived} {
		withSite(t, func(s *site) {
			require.NoError(s.t, binder.New(s.config).Bind(s.t.Context(), s.on, kind))
			s.config.Destinations = []string{"a"}
			require.NoError(s.t, binder.New(s.config).Unbind(s.t.Context(), s.on))
			assert.Empty(s.t, s.bindingsWith("a"))
			assert.NotEmpty(s.t, s.bindingsWith("b"))
		})
	}
}

func TestDeclareNamesTheRefusedObject(t *testing.T) {
	t.Parallel()
	withSite(t, func(s *site) {
		link := entry.OfExchange(routes.Name, "events").Link()
		s.forbid(link)
		describe := func(err error, kind, name string, arguments map[string]any) error {
			if err != nil {
				err = fmt.Errorf("%s %s with %v: %w", kind, name, arguments, err)
			}
			return err
		}
		err := binder.Declare(s.t.Context(), s.on, "connect", routes.ToExchange("events"), describe)
		require.ErrorIs(s.t, err, session.ErrAccessRefused)
		assert.ErrorContains(s.t, err, "declare exchange "+link)
		assert.ErrorContains(s.t, err, "with map[alternate-exchange:l.unroutable]")
	})
}
