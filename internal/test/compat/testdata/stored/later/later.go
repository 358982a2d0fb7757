package main

import (
	"log"
	"os"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// The files of this directory add parts. They must compile with 9874131 and each later release.
func init() {
	configs["journal"] = ladder.Config{Name: "journal", Levels: 11, QueueType: ladder.Classic, Journal: true}
	configs["pause"] = ladder.Config{Name: "pause", Levels: 1, QueueType: ladder.Classic}
	configs["origin"] = ladder.Config{Name: "origin", Levels: 2, QueueType: ladder.Classic}
	configs["schedules"] = ladder.Config{Name: "schedules", Levels: 1, QueueType: ladder.Classic}
	stores["journal"], stores["pause"], stores["origin"], stores["schedules"] = newJournal, newPause, newOrigin, newSchedules
}

func (p *part) operator() *ops.Operator {
	config := ops.Config{Ladder: p.ladder, Connection: p.connection, ManagementURL: os.Getenv("LADDER_MANAGEMENT_URL")}
	return must(ops.New(config)).With(ops.Intent{By: "anna", Note: "maintenance", Unnoted: check})
}

// compare reports if this program sees something else than the one before has remembered.
func (p *part) compare(name, is string) {
	if was := p.id(name); is != was {
		p.report("DAMAGED %s: was\n%s\nand is\n%s", name, was, is)
	}
}

func await(what string, holds func() bool) {
	for end := time.Now().Add(patience); !holds(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			log.Fatal("timed out waiting for ", what)
		}
	}
}
