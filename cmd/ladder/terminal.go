package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// An escapingWriter escapes control characters as JSON does (\u001b), so that the text of a message
// cannot control the terminal. It also escapes characters that change the direction of text.
type escapingWriter struct{ out io.Writer }

func (s escapingWriter) Write(text []byte) (int, error) {
	const limit = 64 << 10 // escapeControls copies its input, and text can have hundreds of megabytes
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

// escapeControls escapes control characters, except those in allowed. It replaces invalid bytes by
// U+FFFD: some terminals treat \x9b as a control character, and package tabwriter treats \xff as an
// escape.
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

// A table aligns its columns. A cell cannot contain a tab or a line break.
type table struct {
	*tabwriter.Writer
	indent string
}

func newTable(out io.Writer, indent string) table {
	return table{tabwriter.NewWriter(out, 0, 0, 3, ' ', 0), indent}
}

func (t table) row(cells ...any) {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		texts[i] = escapeControls(fmt.Sprint(cell), "")
	}
	fmt.Fprintln(t, t.indent+strings.Join(texts, "\t"))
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
	var answer string
	in := &io.LimitedReader{R: stdio.in, N: maxAnswerBytes + 1}
	_, _ = fmt.Fscanln(in, &answer)
	if in.N == 0 {
		return fmt.Errorf("%w: nothing was changed: the answer must have at most %d KiB", errUsage, maxAnswerBytes>>10)
	}
	if strings.TrimSpace(answer) != q.answer {
		return fmt.Errorf("%w: nothing was changed", errUsage)
	}
	return nil
}

var (
	credentialsInURL      = regexp.MustCompile(`\w://\S*@`)
	credentialsInArgument = regexp.MustCompile(`(?s)[^\s:"]*:\S.*@|://[^\s"]+`)
	// A shell splits an unquoted URL or connection string at spaces, and kong's error then quotes
	// the leftover fragment.
	credentialsInFragment = regexp.MustCompile(`(?s)(unexpected argument |unknown flag ).*@`)
	passwordInSetting     = regexp.MustCompile(`(?is)(?:password|pwd)\s*=.*`)
)

// redactPasswords removes the credentials of URLs from the text of an error. An error from parsing
// the command line can quote a malformed URL, so with isParseError it removes everything that looks
// like credentials.
func redactPasswords(text string, isParseError bool) string {
	if isParseError {
		for _, credentials := range []*regexp.Regexp{credentialsInFragment, credentialsInArgument, passwordInSetting} {
			text = credentials.ReplaceAllString(text, "$1***")
		}
		return text
	}
	return credentialsInURL.ReplaceAllStringFunc(text, func(found string) string {
		scheme, user, _ := strings.Cut(found, "://")
		if user == "user:password@" {
			return found // a placeholder in one of our own error messages
		}
		return scheme + "://***@"
	})
}

// shortenLongLines drops the middle of very long lines. They occur when an error quotes a huge
// argument.
func shortenLongLines(text string) string {
	const maxLength, edgeLength = 2000, 300
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if len(line) > maxLength {
			lines[i] = strings.ToValidUTF8(line[:edgeLength]+" [...] "+line[len(line)-edgeLength:], "")
		}
	}
	return strings.Join(lines, "\n")
}
