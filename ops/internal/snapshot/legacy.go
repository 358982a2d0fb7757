package snapshot

import (
	"context"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file recognizes legacy ladders, which legacy.go of the root package describes.

// legacyDefaultLevels is the number of levels that most legacy ladders have.
const legacyDefaultLevels = 20

// findLegacySibling checks for a ladder with our configuration but legacyDefaultLevels levels. AMQP
// cannot list queues, so no other sibling can be found without the management API.
func findLegacySibling(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) {
	config := client.Ladder.Config()
	if config.Levels != ladder.DefaultLevels {
		return
	}
	config.Levels = legacyDefaultLevels
	config.Journal = false
	l, err := ladder.New(config)
	if err != nil {
		return
	}
	if ready, err := broker.DepthOf(ctx, sess, l.ParkingQueue()); err == nil {
		s.Ladders.Siblings = []Sibling{{Ladder: l, Parked: &ready, UnsafeToRead: config.QueueType == ladder.Quorum}}
		countSibling(ctx, client, sess, s, &s.Ladders.Siblings[0])
	}
}

// legacyQueues returns the ladder's queues whose arguments are those of a legacy queue, and differ
// from those of a new ladder.
func legacyQueues(l *ladder.Ladder, s *Snapshot) (names []string) {
	matches := func(want ladder.Queue) bool {
		return len(broker.CompareArguments(broker.WithoutType(want.Arguments), broker.WithoutType(s.Queue[want.Name].Arguments))) == 0
	}
	current := broker.TopologyWithParking(l).Queues
	for i, legacy := range broker.TopologyWithParking(broker.Internals.LegacyChain(l)).Queues {
		if matches(legacy) && !matches(current[i]) {
			names = append(names, legacy.Name)
		}
	}
	return names
}
