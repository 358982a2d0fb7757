package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"
)

// An escapingWriter escapes control characters as JSON does (\u001b), so that the text of a message
// cannot control the terminal. It also escapes characters that change the direction of text.
type escapingWriter struct{ out io.Writer }

func (s escapingWriter) Write(text []byte) (int, error) {
	// Work in chunks: escapeControls copies its input, which can have hundreds of megabytes.
	const limit = 64 << 10
	for rest := text; len(rest) > 0; {
		size := min(len(rest), limit)
		for size < len(rest) && !utf8.RuneStart(rest[size]) {
			size++
		}
		if _, err := io.WriteString(s.out, escapeControls(string(rest[:size]), "\n\t")); err != nil {
			return 0, err
		}
		rest = rest[size:]
	}
	return len(text), nil
}

// escapeControls escapes all control characters but the allowed ones. It also replaces invalid
// UTF-8 by U+FFFD, because some terminals treat the byte \x9b as a control character, and package
// tabwriter treats \xff as an escape.
func escapeControls(text, allowed string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control) && !strings.ContainsRune(allowed, r) {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// unescaped returns the writer behind an escapingWriter, for output that must not be altered, such
// as CSV or a progress bar.
func unescaped(out io.Writer) io.Writer {
	if s, ok := out.(escapingWriter); ok {
		return s.out
	}
	return out
}

func isTerminal(stream any) bool {
	if s, ok := stream.(escapingWriter); ok {
		stream = s.out
	}
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// printFirstLines prints the first ten lines, and how many more there are.
func printFirstLines(out io.Writer, lines []string) {
	const limit = 10
	for i, line := range lines {
		if i == limit {
			fmt.Fprintf(out, "  and %d more\n", len(lines)-limit)
			break
		}
		fmt.Fprintln(out, " ", escapeControls(line, ""))
	}
}

func pluralize(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// startProgress returns a function that shows how many items are done, and a function that ends the
// display. A terminal gets a progress bar, and other outputs get at most one line a second.
func startProgress(out io.Writer, verb string) (show func(done int), end func()) {
	if isTerminal(out) {
		const unknownTotal = -1
		bar := progressbar.NewOptions(
			unknownTotal,
			progressbar.OptionSetWriter(unescaped(out)),
			progressbar.OptionSetDescription(verb),
			progressbar.OptionShowCount(),
			progressbar.OptionClearOnFinish(),
		)
		return func(done int) { _ = bar.Set(done) }, func() { _ = bar.Finish() }
	}
	var last time.Time
	return func(done int) {
		if time.Since(last) > time.Second {
			last = time.Now()
			fmt.Fprintln(out, verb, done, "so far")
		}
	}, func() {}
}

// ignoredYesFlag adds --yes to a command that changes something without a prompt, so that a script
// can pass the flag to all commands that change something.
type ignoredYesFlag struct {
	Yes bool `help:"Has no effect, because this command asks for no confirmation."`
}

// A confirmPrompt asks the user to confirm before a command deletes or moves messages.
type confirmPrompt struct {
	action    string                                // what the command is about to do
	summarize func(context.Context) (string, error) // describes the affected messages; can be nil
	location  string                                // where the action happens; defaults to the broker
	answer    string                                // the word that the user must type
	skip      bool                                  // set by --yes
}

// ask shows the prompt, and returns an error unless the user confirms.
func (q confirmPrompt) ask(ctx context.Context, flags *ladderFlags, stdio streams) error {
	if q.skip {
		return nil
	}
	if !isTerminal(stdio.in) {
		return fmt.Errorf("%w: nothing was changed, because there is no terminal on which to ask you.\n  %s\nTo confirm this, pass --yes", errUsage, q.action)
	}
	text := q.action + "\n  " + cmp.Or(q.location, flags.brokerLocation())
	if q.summarize != nil {
		count, err := q.summarize(ctx)
		if err != nil {
			return err
		}
		text += "\n  " + count
	}
	fmt.Fprintf(stdio.err, "%s\nType %q to continue: ", text, q.answer)
	in := &io.LimitedReader{R: stdio.in, N: maxAnswerBytes + 1}
	answer, err := interruptibly(ctx.Done(), func() (word string, _ error) {
		_, _ = fmt.Fscanln(in, &word)
		return word, nil
	})
	if err != nil {
		fmt.Fprintln(stdio.err)
		return err
	}
	if in.N == 0 {
		return fmt.Errorf("%w: nothing was changed: the answer must have at most %d KiB", errUsage, maxAnswerBytes>>10)
	}
	if strings.TrimSpace(answer) != q.answer {
		return fmt.Errorf("%w: nothing was changed", errUsage)
	}
	return nil
}
