package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"os/exec"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/ops"
)

const (
	// readerVariable has the broker's URL in the process that reads the journal.
	readerVariable = "LADDER_BENCH_READER"
	// newNotes is the number of notes that come between two reads.
	newNotes = 1_000
)

// A reading is what one process has measured.
type reading struct {
	// Read is the time of the first Read, and Answer the time from its start to the first retry.
	Read, Answer time.Duration
	// Second is the time of the Read after the new notes.
	Second time.Duration
	// Peak is the most resident memory up to the answer, in bytes, or 0 if that is unknown.
	Peak int64
	// Before and After count the retries of the two reads.
	Before, After int
}

// readJournal measures a reader of a full journal. Each round has its own process, so that its memory
// is that of the reader alone.
func readJournal(ctx context.Context, l *lab) (_ *section, err error) {
	notes := pick(l, 2_000, 1_000_000)
	operator, connection, err := journalOperator(l.url)
	if err != nil {
		return nil, err
	}
	defer operator.Close()
	if err := operator.Declare(ctx); err != nil {
		return nil, err
	}
	defer func() { // the stream is large
		err = errors.Join(err, with(l.url, func(ch *amqp.Channel) error {
			_, err := ch.QueueDelete(operator.Ladder().JournalStream(), false, false, false)
			return err
		}))
	}()
	if err := writeNotes(ctx, operator.Ladder(), connection, notes); err != nil {
		return nil, err
	}
	const answer, memory, first, second = "first answer, s", "peak memory, MB", "first Read, s", "second Read, s"
	var measured runs
	for round := range pick(l, 1, 5) {
		r, err := startReader(ctx, l.url)
		if err != nil {
			return nil, err
		}
		if want := notes + round*newNotes; r.Before != want || r.After != want+newNotes {
			return nil, fmt.Errorf("the reader lists %d and then %d retries, not %d and %d", r.Before, r.After, want, want+newNotes)
		}
		megabytes := math.NaN()
		if r.Peak > 0 {
			megabytes = float64(r.Peak) / 1e6
		}
		measured.add(answer, r.Answer.Seconds())
		measured.add(memory, megabytes)
		measured.add(first, r.Read.Seconds())
		measured.add(second, r.Second.Seconds())
		measured.add("second Read to the first, %", 100*r.Second.Seconds()/r.Read.Seconds())
		l.say("first answer after %.2f s with %s MB, second Read in %.3f s", r.Answer.Seconds(), number(megabytes), r.Second.Seconds())
	}
	t := table{columns: []string{"", "median", "lowest", "highest"}}
	for _, name := range measured.names {
		low, high := measured.spread(name)
		t.rows = append(t.rows, []string{name, number(measured.median(name)), number(low), number(high)})
	}
	_, peak := measured.spread(memory)
	return &section{
		title: "Reading the journal",
		text: fmt.Sprintf("The journal has %d notes in full batches. Each is about another message that still waits, and has another order number in its reason. "+
			"A new process reads them and takes the first retry from `Journal.Retries`. Its memory is the peak of its resident set until then. "+
			"It reads again after %d new notes.", notes, newNotes),
		tables: []table{t},
		targets: []target{
			{what: "seconds to the first answer", got: measured.median(answer), want: 5, atMost: true},
			{what: "MB of memory, highest", got: peak, want: 200, atMost: true},
		},
	}, nil
}

func journalOperator(url string) (*ops.Operator, *ladder.Connection, error) {
	l, err := ladder.New(ladder.Config{Name: "journal", Levels: 1, Journal: true})
	if err != nil {
		return nil, nil, err
	}
	connection := &ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.DiscardHandler)}
	operator, err := ops.New(ops.Config{Ladder: l, Connection: connection})
	return operator, connection, err
}

// writeNotes notes retries of new messages, which are due in one to two hours.
func writeNotes(ctx context.Context, l *ladder.Ladder, connection *ladder.Connection, notes int) error {
	const perWriter = 20_000 // they fit its buffer, which drops notes when it is full
	session, err := inside.Of(l).SessionConfig(connection)
	for from := 0; from < notes && err == nil; from += perWriter {
		var dropped error
		w := journal.NewWriter(journal.WriterConfig{ //nolint:contextcheck // it has its own goroutine
			Transport: &journal.Sender{Name: l.JournalStream(), Session: session, Logger: connection.Logger},
			Program:   "bench", CloseTimeout: time.Minute, OnHealthChange: func(error) {},
			OnDrop: func(n int, cause error) { dropped = fmt.Errorf("%d notes were dropped: %w", n, cause) },
		})
		for i := from; i < min(from+perWriter, notes); i++ {
			now := time.Now().UnixMilli()
			w.Add(&journal.Note{
				Kind: journal.Retried, Time: now, Queue: "orders", Destination: "order.placed", ID: rand.Text(), Attempt: 1,
				Reason: fmt.Sprintf("charge order %d: the bank does not answer", 1_000_000+i),
				Due:    now, Next: now + 3_600_000 + int64(i)*7919%3_600_000, // in another order than the notes
			})
		}
		err = w.Close(ctx)
		err = errors.Join(err, dropped)
	}
	return err
}

// startReader runs this program again, as runReader.
func startReader(ctx context.Context, url string) (r reading, err error) {
	program, err := os.Executable()
	if err != nil {
		return r, err
	}
	reader := exec.CommandContext(ctx, program) //nolint:gosec // it is this program
	reader.Env, reader.Stderr = append(os.Environ(), readerVariable+"="+url), os.Stderr
	out, err := reader.Output()
	if err != nil {
		return r, fmt.Errorf("the reader: %w", err)
	}
	err = json.Unmarshal(out, &r)
	return r, err
}

// runReader reads the journal twice, and prints a reading.
func runReader(ctx context.Context, url string) error {
	operator, connection, err := journalOperator(url)
	if err != nil {
		return err
	}
	defer operator.Close()
	var r reading
	reader, began := operator.JournalReader(time.Time{}), time.Now()
	j, err := reader.Read(ctx)
	if err != nil {
		return err
	}
	r.Read = time.Since(began)
	for range j.Retries(ops.Query{}) {
		break
	}
	r.Answer, r.Peak = time.Since(began), peakMemory()
	r.Before = countRetries(j)
	if err := writeNotes(ctx, operator.Ladder(), connection, newNotes); err != nil {
		return err
	}
	began = time.Now()
	if j, err = reader.Read(ctx); err != nil {
		return err
	}
	r.Second = time.Since(began)
	r.After = countRetries(j)
	return json.NewEncoder(os.Stdout).Encode(r)
}

func countRetries(j *ops.Journal) (n int) {
	for range j.Retries(ops.Query{}) {
		n++
	}
	return n
}

// peakMemory returns the most bytes that this process had resident, or 0 on other systems than Linux.
// The figure of getrusage would include the parent's memory from before the exec.
func peakMemory() int64 {
	status, _ := os.ReadFile("/proc/self/status")
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kilobytes int64
	_, _ = fmt.Sscan(rest, &kilobytes)
	return kilobytes << 10
}
