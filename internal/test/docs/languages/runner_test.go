package languages

import (
	"bytes"
	"fmt"
	"math"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A language says how to run its code blocks on the page.
//
// Its driver in testdata reads a line for each call: the number of a shape, the delay and the
// destination, divided by tabs. It answers with a line of "ok" or the error. With a URL as its
// argument, it publishes to that broker. Otherwise its fake channel appends exchange, key, delivery
// mode, message ID, ladder-not-before and body to the line, and nacks the destination "refused".
type language struct {
	name   string // as in the block's fence
	driver string
	needs  []string // programs, and files by their absolute path

	// file returns name and content of the source file for the code of shape n.
	file func(n int, code string) (name, content string)
	// build compiles the source files that are appended to it. It can be nil.
	build []string
	run   []string

	// delay formats a delay for the driver. It rounds up to a value that the language's type can
	// hold, which is never beyond the next whole unit.
	delay func(time.Duration) string
	// invalid lists values of that type that are no delay.
	invalid []string
}

const classPath = ".:/usr/share/java/amqp-client.jar:/usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-nop.jar"

var languages = []language{
	{
		// Another python3 on the PATH would not see Debian's pika.
		name: "python", driver: "driver.py", needs: []string{"/usr/bin/python3", "/usr/lib/python3/dist-packages/pika"},
		file:  func(n int, code string) (string, string) { return fmt.Sprintf("shape%d.py", n), code },
		run:   []string{"/usr/bin/python3", "-X", "utf8", "driver.py"},
		delay: countOf(time.Microsecond),
	},
	{
		name: "js", driver: "driver.mjs", needs: []string{"node"},
		file:  func(n int, code string) (string, string) { return fmt.Sprintf("shape%d.mjs", n), code },
		run:   []string{"node", "driver.mjs"},
		delay: floatMilliseconds, invalid: []string{"NaN", "Infinity", "-Infinity", "null", "1e300"},
	},
	{
		name: "php", driver: "driver.php", needs: []string{"php", "/usr/share/php/PhpAmqpLib/autoload.php"},
		file: func(n int, code string) (string, string) {
			return fmt.Sprintf("shape%d.php", n), strings.Replace(code, "<?php", fmt.Sprintf("<?php namespace Shape%d;", n), 1)
		},
		run:   []string{"php", "driver.php"},
		delay: floatMilliseconds, invalid: []string{"NaN", "Infinity", "-Infinity", "null", "1e300"},
	},
	{
		name: "java", driver: "Driver.java", needs: []string{"javac", "java", "/usr/share/java/amqp-client.jar"},
		file: func(n int, code string) (string, string) {
			return fmt.Sprintf("Shape%d.java", n), fmt.Sprintf("package shape%d; %s", n, code)
		},
		build: []string{"javac", "-J-XX:TieredStopAtLevel=1", "-cp", classPath, "-d", "."},
		run:   []string{"java", "-XX:TieredStopAtLevel=1", "-cp", classPath, "Driver"},
		delay: countOf(time.Nanosecond),
	},
	{
		name: "csharp", driver: "Driver.cs", needs: []string{"mcs", "mono"},
		file: func(n int, code string) (string, string) {
			// Mono's compiler has neither the implicit usings of .NET 6 nor nullable references.
			const usings = "using System; using System.Collections.Generic; using System.Threading.Tasks;"
			code = strings.ReplaceAll(code, "object?", "object")
			return fmt.Sprintf("Shape%d.cs", n), fmt.Sprintf("%s namespace Shape%d { %s }", usings, n, code)
		},
		build: []string{"mcs", "-out:driver.exe"},
		run:   []string{"mono", "driver.exe"},
		delay: countOf(100 * time.Nanosecond),
	},
}

func countOf(tick time.Duration) func(time.Duration) string {
	return func(d time.Duration) string {
		count := int64(d / tick)
		if d%tick > 0 {
			count++
		}
		return strconv.FormatInt(count, 10)
	}
}

func floatMilliseconds(d time.Duration) string {
	exact := big.NewRat(int64(d), int64(time.Millisecond))
	ms, _ := exact.Float64()
	if new(big.Rat).SetFloat64(ms).Cmp(exact) < 0 {
		ms = math.Nextafter(ms, math.Inf(1))
	}
	return strconv.FormatFloat(ms, 'f', -1, 64)
}

// A call is one call of the page's function, with the constants set for a ladder.
type call struct {
	ladder      *ladder.Ladder
	delay       string
	destination string
}

// An answer is a line of a driver.
type answer struct {
	outcome string
	sent    []string
}

// requireInstalled skips the test if something is missing, or fails it with LADDER_LANGUAGES=all.
func (lang language) requireInstalled(t *testing.T) {
	t.Helper()
	for _, need := range lang.needs {
		_, err := exec.LookPath(need)
		if filepath.IsAbs(need) {
			_, err = os.Stat(need)
		}
		if err == nil {
			continue
		}
		if os.Getenv("LADDER_LANGUAGES") == "all" {
			t.Fatalf("LADDER_LANGUAGES=all, but %s is missing: run scripts/ensure-languages", need)
		}
		t.Skipf("%s is missing: run scripts/ensure-languages", need)
	}
}

// code returns the page's code with its three constants changed for a ladder.
func (lang language) code(t *testing.T, l *ladder.Ladder) string {
	t.Helper()
	blocks := regexp.MustCompile("(?s)```"+lang.name+"\n(.*?)```").FindAllStringSubmatch(read(t, page)+read(t, wirePage), -1)
	var joined strings.Builder
	for _, block := range blocks {
		joined.WriteString(block[1])
	}
	code := joined.String()
	constants := regexp.MustCompile(`(?s)ladder\.25x1s(.{0,50}?)\b25\b(.{0,20}?)\b1000\b`)
	require.Len(t, constants.FindAllString(code, -1), 1, "the constants must be in one place")
	return constants.ReplaceAllString(code, fmt.Sprintf("%s${1}%d${2}%d", l, l.Config().Levels, l.Config().Unit.Milliseconds()))
}

// publish makes the calls in one process, and returns an answer for each. args go to the driver.
func (lang language) publish(t *testing.T, calls []call, args ...string) []answer {
	t.Helper()
	dir := t.TempDir()
	var files []string
	write := func(name, content string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
		files = append(files, name)
	}
	write(lang.driver, read(t, "testdata/"+lang.driver))
	shapes := map[string]int{}
	var input strings.Builder
	for _, c := range calls {
		n, written := shapes[c.ladder.String()]
		if !written {
			n = len(shapes)
			shapes[c.ladder.String()] = n
			write(lang.file(n, lang.code(t, c.ladder)))
		}
		fmt.Fprintf(&input, "%d\t%s\t%s\n", n, c.delay, c.destination)
	}
	if lang.build != nil {
		execute(t, dir, "", slices.Concat(lang.build, files))
	}
	output := execute(t, dir, input.String(), slices.Concat(lang.run, args))
	var answers []answer
	for line := range strings.Lines(output) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		answers = append(answers, answer{fields[0], fields[1:]})
	}
	require.Len(t, answers, len(calls))
	return answers
}

func execute(t *testing.T, dir, input string, command []string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(testwait.Context(t), command[0], command[1:]...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, strings.NewReader(input), &stderr
	output, err := cmd.Output()
	require.NoError(t, err, "%s: %s%s", command[0], output, &stderr)
	return string(output)
}

func read(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(content)
}
