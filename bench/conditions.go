package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// sharedBroker returns the broker that scenarios share. It makes all brokers that this process
// starts durable, including the private ones, and gives them the preload.
func sharedBroker(ctx context.Context, preload testserver.Preload) (*brokertest.Broker, error) {
	if os.Getenv("LADDER_BROKER_VERSION") != "" {
		return nil, errors.New("LADDER_BROKER_VERSION is set, so this seems to be the tests' broker, which does not sync its data: run bench without withbroker")
	}
	brokertest.UseDurable()
	brokertest.UsePreload(preload)
	return brokertest.Shared(ctx)
}

// conditions returns a name and a value for each thing that all results depend on.
func conditions(ctx context.Context, broker *brokertest.Broker, syncDelay time.Duration) ([][]string, error) {
	rows := [][]string{
		{"machine", machine()},
		{"client", fmt.Sprintf("%s, amqp091-go %s", runtime.Version(), moduleVersion("github.com/rabbitmq/amqp091-go"))},
		{"RabbitMQ", broker.Version()},
	}
	if !broker.CanControl() {
		return append(rows, []string{"broker", "that of LADDER_AMQP_URL; its settings and its disk are unknown"}), nil
	}
	way, _, _ := strings.Cut(broker.Source(), " ")
	rows = append(rows, []string{"broker", "one node (" + way + "), on the same machine as the client"})
	set := broker.Settings()
	for _, place := range slices.Sorted(maps.Keys(set)) {
		rows = append(rows, []string{"set in " + place, strings.ReplaceAll(strings.TrimSpace(set[place]), "\n", "; ")})
	}
	answer, err := broker.Ctl(ctx, "eval", diskProbe)
	if err != nil {
		return nil, err
	}
	disk, err := diskConditions(answer, syncDelay)
	return append(rows, disk...), err
}

// diskProbe returns the file system of the data directory, and the median and p99 of 1,000 appends
// with a sync, in microseconds. The broker runs it, because the directory can be in a container.
const diskProbe = `Directory = try rabbit:data_dir() catch _:_ -> rabbit_mnesia:dir() end,
	System = case string:lexemes(os:cmd("df --output=fstype " ++ Directory), "\n ") of [_, Type] -> Type; _ -> "unknown" end,
	Name = filename:join(Directory, "sync-probe"),
	{ok, File} = file:open(Name, [append, raw, binary]),
	Block = rand:bytes(512),
	Append = fun() -> ok = file:write(File, Block), ok = file:datasync(File) end,
	Times = lists:sort([element(1, timer:tc(Append)) || _ <- lists:seq(1, 1000)]),
	ok = file:close(File),
	ok = file:delete(Name),
	lists:flatten(io_lib:format("~s ~b ~b", [System, lists:nth(500, Times), lists:nth(990, Times)])).`

// diskConditions parses the answer to diskProbe. It refuses a file system that is in memory, and
// syncs that are quicker than their delay.
func diskConditions(answer string, syncDelay time.Duration) ([][]string, error) {
	var fileSystem string
	var p50, p99 float64
	if _, err := fmt.Sscan(strings.Trim(strings.TrimSpace(answer), `"`), &fileSystem, &p50, &p99); err != nil {
		return nil, fmt.Errorf("the broker's answer is not a file system and two numbers: %q: %w", answer, err)
	}
	if fileSystem == "tmpfs" || fileSystem == "ramfs" {
		return nil, fmt.Errorf("the broker's data is in memory (%s): put /var/tmp and Docker's volumes on a disk, or set LADDER_AMQP_URL", fileSystem)
	}
	if p50 < float64(syncDelay.Microseconds()) {
		return nil, fmt.Errorf("-sync-delay %s had no effect, because a sync took %s ms: the broker must be able to load a library that this machine's cc has built", syncDelay, number(p50/1000))
	}
	return [][]string{
		{"file system of the data", fileSystem},
		{"delay added to each sync, ms", number(milliseconds(syncDelay))},
		{"appending 512 bytes and syncing, median, ms", number(p50 / 1000)},
		{"appending 512 bytes and syncing, p99, ms", number(p99 / 1000)},
	}, nil
}

// conditionsSection returns the first section of the report, for a run that ends now.
func conditionsSection(rows [][]string, began time.Time) *section {
	rows = append(rows, []string{"date", began.UTC().Format(time.DateOnly)}, []string{"minutes in all", number(time.Since(began).Minutes())})
	return &section{
		title:  "Conditions",
		text:   "If bench has started the broker, the table names every setting that bench changed, apart from addresses, names and paths.",
		tables: []table{{columns: []string{"", "value"}, rows: rows}},
	}
}
