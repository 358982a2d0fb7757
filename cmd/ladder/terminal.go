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

// A shield escapes control characters, so that the text of messages cannot control the terminal. It
// writes them as JSON does: \u001b. It also escapes characters that change the direction of text.
type shield struct{ to io.Writer }

func (s shield) Write(text []byte) (int, error) {
	const most = 64 << 10 // harmless copies its text, which can have hundreds of megabytes
	for rest := text; len(rest) > 0; {
		size := min(len(rest), most)
		for size < len(rest) && !utf8.RuneStart(rest[size]) {
			size++
		}
		if _, err := io.WriteString(s.to, harmless(string(rest[:size]), "\n\t")); err != nil {
			return 0, err
		}
		rest = rest[size:]
	}
	return len(text), nil
}

// harmless escapes control characters, except those in allowed. It replaces invalid bytes by
// U+FFFD: some terminals treat \x9b as a control character, and package tabwriter treats \xff as an
// escape.
func harmless(text, allowed string) string {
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

// raw returns the stream behind a shield, for output that controls the terminal itself.
func raw(out io.Writer) io.Writer {
	if s, ok := out.(shield); ok {
		return s.to
	}
	return out
}

func isTerminal(stream any) bool {
	if s, ok := stream.(shield); ok {
		stream = s.to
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
		texts[i] = harmless(fmt.Sprint(cell), "")
	}
	fmt.Fprintln(t, t.indent+strings.Join(texts, "\t"))
}

// printLines prints the first ten lines, and how many more there are.
func printLines(out io.Writer, lines []string) {
	const most = 10
	for i, line := range lines {
		if i == most {
			fmt.Fprintf(out, "  and %d more\n", len(lines)-most)
			break
		}
		fmt.Fprintln(out, " ", harmless(line, ""))
	}
}

// A question asks for confirmation before a command deletes or moves messages.
type question struct {
	what  string                                // what the command is about to do
	count func(context.Context) (string, error) // describes the affected messages; can be nil
	where string                                // defaults to the broker
	word  string                                // the answer that confirms
	yes   bool                                  // the flag --yes: do not ask
}

// ask returns an error unless the answer is the word.
func (q question) ask(ctx context.Context, flags *ladderFlags, with streams) error {
	if q.yes {
		return nil
	}
	if !isTerminal(with.in) {
		return fmt.Errorf("%w: nothing was changed, because there is no terminal on which to ask you.\n  %s\nTo confirm this, pass --yes", errUsage, q.what)
	}
	text := q.what + "\n  " + cmp.Or(q.where, flags.place())
	if q.count != nil {
		count, err := q.count(ctx)
		if err != nil {
			return err
		}
		text += "\n  " + count
	}
	fmt.Fprintf(with.err, "%s\nType %q to continue: ", text, q.word)
	var answer string
	in := &io.LimitedReader{R: with.in, N: maxAnswer + 1}
	_, _ = fmt.Fscanln(in, &answer)
	if in.N == 0 {
		return fmt.Errorf("%w: nothing was changed: the answer must have at most %d KiB", errUsage, maxAnswer>>10)
	}
	if strings.TrimSpace(answer) != q.word {
		return fmt.Errorf("%w: nothing was changed", errUsage)
	}
	return nil
}

var (
	inURL      = regexp.MustCompile(`\w://\S*@`)
	inArgument = regexp.MustCompile(`(?s)[^\s:"]*:\S.*@|://[^\s"]+`)
	// A shell splits a URL or a database's settings at spaces, and kong names the piece that is left.
	inPiece   = regexp.MustCompile(`(?s)(unexpected argument |unknown flag ).*@`)
	inSetting = regexp.MustCompile(`(?is)(?:password|pwd)\s*=.*`)
)

// withoutPasswords removes the credentials of URLs from an error. In errors of the command line, a
// URL can be malformed. There it removes everything that looks like credentials.
func withoutPasswords(text string, ofCommandLine bool) string {
	if ofCommandLine {
		for _, credentials := range []*regexp.Regexp{inPiece, inArgument, inSetting} {
			text = credentials.ReplaceAllString(text, "$1***")
		}
		return text
	}
	return inURL.ReplaceAllStringFunc(text, func(found string) string {
		scheme, user, _ := strings.Cut(found, "://")
		if user == "user:password@" {
			return found // an example in an error message
		}
		return scheme + "://***@"
	})
}

// shortened drops the middle of very long lines of an error, which quote a wrong argument.
func shortened(text string) string {
	const longest, kept = 2000, 300
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if len(line) > longest {
			lines[i] = strings.ToValidUTF8(line[:kept]+" [...] "+line[len(line)-kept:], "")
		}
	}
	return strings.Join(lines, "\n")
}
