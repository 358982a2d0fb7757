package main

import (
	"bytes"
	"context"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// run runs a command line with connections that follow package brokertest.
func run(ctx context.Context, arguments []string, stdio streams) int {
	var line commandLine
	line.connectionHook = brokertest.Steered
	return line.run(ctx, arguments, stdio)
}

// limit is how long a test waits for a command. On a busy machine, a broker can need more than a
// minute to declare the 25 levels of a ladder.
const limit = 5 * testwait.Limit

// patient makes a command wait that long for the broker or the database.
var patient = "--timeout=" + limit.String()

// ran is the result of a command line.
type ran struct {
	code     int
	out, err string
}

// command runs a command line with an empty standard input.
func command(t *testing.T, arguments ...string) ran {
	t.Helper()
	return commandWith(t, "", arguments...)
}

func commandWith(t *testing.T, input string, arguments ...string) ran {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var out, failure bytes.Buffer
	code := run(ctx, arguments, streams{strings.NewReader(input), &out, &failure})
	return ran{code, out.String(), failure.String()}
}

// eventually waits until a condition holds; see testwait.Poll.
func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	require.True(t, testwait.Poll(limit, condition), "it has not come to be in time")
}

// succeeding returns a function that runs a command with flags, and requires its success.
func succeeding(t *testing.T, flags []string) func(line string) ran {
	t.Helper()
	return func(line string) ran {
		t.Helper()
		r := command(t, slices.Concat(flags, strings.Fields(line))...)
		require.Equal(t, 0, r.code, r.out+r.err)
		return r
	}
}

func withConfig(t *testing.T, text string) ran {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ladder.json")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return command(t, "--config", path, "explain", "1s")
}

// asProcess prepares the command as a process that a shell starts after running a script.
func asProcess(t *testing.T, script string, arguments ...string) *exec.Cmd {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	process := exec.CommandContext(ctx, "sh", append([]string{"-c", script + `; exec "$0" "$@"`, os.Args[0]}, arguments...)...)
	process.Env = []string{"AS_COMMAND=main", "GORACE=atexit_sleep_ms=0", "GOCOVERDIR=" + t.TempDir()}
	return process
}

// noDial replaces the network. Its error names the address, as that of a real dial does.
func noDial(_ context.Context, _, address string) (net.Conn, error) {
	return nil, &net.DNSError{Name: address, Err: "no such host"}
}

func offline(c *ladder.Connection) *ladder.Connection {
	inside.Of(new(ladder.Ladder)).SetDial(c, noDial)
	return c
}

// offlineCommand returns the output of a command line that does not use a database.
func offlineCommand(ctx context.Context, arguments ...string) string {
	var line commandLine
	var out bytes.Buffer
	line.connectionHook = offline
	line.run(ctx, append([]string{"--management-url=", "--timeout=1s"}, arguments...), streams{strings.NewReader(""), &out, &out})
	return out.String()
}

// decoded returns the list that a command has printed as JSON.
func decoded[T any](t *testing.T, r ran) (list []T) {
	t.Helper()
	require.Zero(t, r.code, r.err)
	require.NoError(t, json.Unmarshal([]byte(r.out), &list), r.out)
	return list
}

// csvColumn returns one column of a command's CSV.
func csvColumn(t *testing.T, r ran, name string) (cells []string) {
	t.Helper()
	for _, row := range rowsOf(t, r) {
		cells = append(cells, row[name])
	}
	return cells
}

// rowsOf reads the CSV of a command. Each row has its cells by heading.
func rowsOf(t *testing.T, r ran) (rows []map[string]string) {
	t.Helper()
	require.Zero(t, r.code, r.err)
	text, marked := strings.CutPrefix(r.out, "\ufeff")
	require.True(t, marked && strings.HasSuffix(text, "\r\n"), "%.200q", r.out)
	records, err := csv.NewReader(strings.NewReader(text)).ReadAll()
	require.NoError(t, err)
	for _, record := range records[1:] {
		row := map[string]string{}
		for i, name := range records[0] {
			row[name] = record[i]
		}
		rows = append(rows, row)
	}
	return rows
}

// actionsOf returns the actions that a command has listed as JSON, each as a line.
func actionsOf(t *testing.T, r ran) (lines []string) {
	t.Helper()
	for _, a := range decoded[ops.Action](t, r) {
		assert.False(t, a.Unfinished, a)
		lines = append(lines, fmt.Sprintf("%s|%s|%s|%d|%s|%s", a.By, a.Kind, a.Queue, a.Count, a.Filter, a.Note))
	}
	return lines
}

// reports is a writer that ends a context after enough reports.
type reports struct {
	marker       string // a text that each report has once
	enough, seen int
	cancel       context.CancelFunc
}

func (r *reports) Write(text []byte) (int, error) {
	r.seen += strings.Count(string(text), r.marker)
	if r.seen >= r.enough {
		r.cancel()
	}
	return len(text), nil
}

// secret is in each piece of a password. It is a number, so that a parser can take it for a port.
const secret = "31337"

// mangled returns about n URLs with the mistakes that people make. They are the same in each run.
func mangled(scheme string, n int) (all []string) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(of ...string) string { return of[random.IntN(len(of))] }
	mostly := func(usual string, others ...string) string { return pick(usual, usual, usual, pick(others...)) }
	one := func() string {
		password := []string{mostly(secret, "", "x"+secret)}
		for range random.IntN(4) {
			password = append(password, pick("@", "/", pick("?", "#", "%", ":"), pick(",", ";", "=", "&", " ", "\n", `"`, "'", `\`, "[", "?a=")), mostly("x"+secret, secret, ""))
		}
		url := mostly(scheme+"://", "", "//", scheme+":", scheme+":/", scheme+":///", scheme+"//", "jdbc:"+scheme+"://", strings.ToUpper(scheme)+"://") +
			mostly("user", "", "me@corp") + ":" + strings.Join(password, "") + "@127.0.0.1" + pick("", ":1") + pick("", "/", "/shop", "/shop?connect_timeout=5")
		settings := pick("host=127.0.0.1", "user=me", "dbname=shop", "user=", scheme+"://127.0.0.1", scheme+"://127.0.0.1/shop") +
			pick(" ", ";", ",", "&", "?") + pick("password=", "Password=", "pwd=") + secret
		return mostly(url, url, settings, "dbname="+strings.Join(strings.Fields(url), ""))
	}
	all = []string{scheme + `://user:a@b\` + secret + "@127.0.0.1", scheme + "://me@corp:1/" + secret + "@127.0.0.1"} // rarely drawn
	for range n {
		quote := mostly("", "", "", `"`, "'", " ", "\n")
		all = append(all, quote+one()+pick("", pick(",", ";", " ", ", ", "|", "\n", "+", "")+one())+quote)
	}
	return all
}
