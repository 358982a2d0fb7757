package timer_test

import (
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/timer"
)

// A move is a call of a player, and the pause after it.
type move struct {
	Do           string
	Delay, Pause time.Duration
}

// moves has delays and pauses that make many calls meet a timer which is just being sent.
var moves = rapid.Custom(func(t *rapid.T) move {
	return move{
		Do:    rapid.SampledFrom([]string{"schedule", "schedule", "cancel", "move", "list"}).Draw(t, "do"),
		Delay: rapid.SampledFrom([]time.Duration{0, time.Millisecond, 10 * time.Millisecond, 50 * time.Millisecond, time.Hour}).Draw(t, "delay"),
		Pause: time.Duration(rapid.IntRange(0, 200).Draw(t, "pause")) * time.Millisecond,
	}
})

// A player calls the methods for its own key, and knows which answers are right.
type player struct {
	*site
	key     string
	timer   *played // the last scheduled timer, or nil if it is cancelled or sent
	leaving bool    // an older one can still be in the outbox
	fates   map[string]fate
	due     map[string]time.Time
	wrong   error // the first wrong answer
}

// played is a timer that a player has scheduled.
type played struct {
	id  string
	due time.Time

	isUndelayed bool
}

func (p *player) play(m move) error {
	at := time.Now().Add(m.Delay)
	switch m.Do {
	case "schedule":
		scheduled, err := p.timers.Schedule(p.Context(), p.pool, timer.Timer{Destination: "mail", Key: p.key, Delay: m.Delay})
		if err != nil {
			return err
		}
		switch {
		case p.timer != nil && p.timer.isUndelayed:
			err = p.kept(scheduled)
		case scheduled.Replaced:
			err = p.withdrawn()
		default:
			err = p.gone()
		}
		p.timer = &played{id: scheduled.MessageID, due: scheduled.Due, isUndelayed: m.Delay == 0}
		return err
	case "cancel":
		verdict, err := p.timers.Cancel(p.Context(), p.pool, "mail", p.key)
		if err != nil {
			return err
		}
		switch was := p.leaving; {
		case verdict == timer.Cancelled:
			err = p.withdrawn()
		case verdict == timer.TooLate && was && p.timer != nil:
			// An older timer is in the outbox. This one was deleted, or is in the outbox too.
			if time.Now().Before(p.timer.due) {
				err = p.withdrawn()
			}
			p.timer = nil
		default:
			err = p.gone()
		}
		p.leaving = verdict == timer.TooLate
		return err
	case "move":
		verdict, err := p.timers.Move(p.Context(), p.pool, "mail", p.key, at)
		switch {
		case err != nil:
			return err
		case verdict != timer.Moved:
			err = p.gone()
			p.leaving = verdict == timer.TooLate
			return err
		case p.timer == nil:
			return fmt.Errorf("%s: moved a timer that did not exist", p.key)
		}
		p.timer.due = at
		return nil
	default:
		return p.look()
	}
}

// look compares the list of timers with the model.
func (p *player) look() error {
	entries, err := p.timers.List(p.Context(), p.pool, "mail", timer.ListOptions{Prefix: p.key})
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if entry.Attempts > 0 || p.fates[entry.MessageID] == delivered {
			continue
		}
		if p.timer == nil || entry.MessageID != p.timer.id {
			return fmt.Errorf("%s: %+v is listed, and was never scheduled or is cancelled", p.key, entry)
		}
		return nil
	}
	return p.gone()
}

// kept records that a newer timer has taken the key of an undelayed message. If that message was
// moved into the future, kept cancels it by the key that it has now.
func (p *player) kept(newer timer.Scheduled) error {
	if newer.Replaced {
		return fmt.Errorf("%s: the undelayed message %s was replaced", p.key, p.timer.id)
	}
	if time.Now().After(p.timer.due) {
		return p.gone()
	}
	verdict, err := p.timers.Cancel(p.Context(), p.pool, "mail", p.key+"@"+p.timer.id)
	switch {
	case err != nil:
		return err
	case verdict == timer.Cancelled:
		return p.withdrawn()
	}
	return p.gone()
}

// withdrawn records that the timer existed and must never be delivered.
func (p *player) withdrawn() error {
	if p.timer == nil {
		return fmt.Errorf("%s: withdrew a timer that did not exist", p.key)
	}
	p.fates[p.timer.id] = undelivered
	p.timer = nil
	return nil
}

// gone records that the timer, if there was one, has been sent or will be soon.
func (p *player) gone() error {
	if p.timer == nil {
		return nil
	}
	if now := time.Now(); now.Before(p.timer.due) {
		return fmt.Errorf("%s: message %s has left %v early", p.key, p.timer.id, p.timer.due.Sub(now))
	}
	p.fates[p.timer.id], p.due[p.timer.id] = delivered, p.timer.due
	p.timer, p.leaving = nil, true
	return nil
}

// Several goroutines schedule, replace, move, cancel and list timers while relays send them and are
// killed. All answers and deliveries must agree with the model.
func TestAnswersAgreeWithTheModel(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	relays := []func(){s.startRelay(url), s.startRelay(url)}
	defer func() {
		for _, kill := range relays {
			kill()
		}
	}()
	fates, due := map[string]fate{}, map[string]time.Time{}
	keys := 0
	rapid.Check(t, func(rt *rapid.T) {
		plans := rapid.SliceOfN(rapid.SliceOfN(moves, 1, 10), 2, 30).Draw(rt, "plans")
		crash := rapid.IntRange(-4, len(relays)-1).Draw(rt, "crash")
		players := make([]*player, len(plans))
		var group sync.WaitGroup
		for i, plan := range plans {
			keys++
			p := &player{site: s, key: fmt.Sprintf("key %d.", keys), fates: map[string]fate{}, due: map[string]time.Time{}}
			players[i] = p
			group.Go(func() {
				for _, m := range plan {
					if p.wrong = p.play(m); p.wrong != nil {
						return
					}
					time.Sleep(m.Pause)
				}
				p.wrong = p.play(move{Do: "cancel"})
			})
		}
		if crash >= 0 {
			for begun := time.Now(); s.count("outbox") == 0 && time.Since(begun) < 300*time.Millisecond; {
				time.Sleep(time.Millisecond)
			}
			relays[crash]()
			relays[crash] = s.startRelay(url)
		}
		group.Wait()
		for _, p := range players {
			if p.wrong != nil {
				rt.Fatal(p.wrong)
			}
			maps.Copy(fates, p.fates)
			maps.Copy(due, p.due)
		}
	})
	counts := map[fate]int{}
	for _, f := range fates {
		counts[f]++
	}
	t.Log("delivered:", counts[delivered], "withdrawn:", counts[undelivered])
	require.Positive(t, counts[delivered])
	require.Positive(t, counts[undelivered])
	s.expect(inbox, fates, due)
}
