// Package export reads the definitions that RabbitMQ exports, finds the exchanges of ladders that
// they lack, and adds them. It does no I/O.
package export

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/textfile"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// A File is a definitions file that RabbitMQ wrote. Only its text has everything.
type File struct {
	Exchanges []object  `json:"exchanges"`
	Queues    []object  `json:"queues"`
	Bindings  []binding `json:"bindings"`

	text []byte
	end  int // offset of the bracket that closes the exchanges
}

// Parse reads an export in UTF-8 or UTF-16.
func Parse(file []byte) (*File, error) {
	text, err := textfile.Decode(file)
	if err != nil {
		return nil, err
	}
	f := &File{text: bytes.TrimRight(text, " \t\r\n")}
	if err := json.Unmarshal(f.text, f); err != nil {
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			err = fmt.Errorf("line %d: %w", textfile.Line(f.text, int(syntax.Offset)), err)
		}
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(f.text))
	_, _ = d.Token() // the text is a valid object, or null
	for d.More() {
		key, _ := d.Token()
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return nil, err
		}
		if key == "exchanges" && value[0] == '[' {
			f.end = int(d.InputOffset()) - 1
		}
	}
	if f.end == 0 {
		return nil, errors.New(`it has no list "exchanges"`)
	}
	return f, nil
}

func (f *File) defined() map[Reference]bool {
	all := map[Reference]bool{}
	for _, x := range f.Exchanges {
		all[Reference{ladder.ToExchange, x.VHost, x.Name}] = true
	}
	for _, q := range f.Queues {
		all[Reference{ladder.ToQueue, q.VHost, q.Name}] = true
	}
	return all
}

// bound returns both ends of each binding.
func (f *File) bound() (all []Reference) {
	for _, b := range f.Bindings {
		all = append(all, Reference{ladder.ToExchange, b.VHost, b.Source}, Reference{ladder.BindingTarget(b.DestinationType), b.VHost, b.Destination})
	}
	return all
}

// inArguments returns the exchanges that arguments name. That of an entry has no binding if the
// consumer's queue was deleted, but must still park its messages.
func (f *File) inArguments() (all []Reference) {
	for _, x := range f.Exchanges {
		all = append(all, Reference{ladder.ToExchange, x.VHost, x.argument(topic.AlternateExchange)})
	}
	for _, q := range f.Queues {
		all = append(all, Reference{ladder.ToExchange, q.VHost, q.argument("x-dead-letter-exchange")})
	}
	return all
}

// With returns the indented text with more exchanges, which it encodes as JSON.
func (f *File) With(exchanges []any) ([]byte, error) {
	var added []byte
	for i, exchange := range exchanges {
		text, err := json.Marshal(exchange)
		if err != nil {
			return nil, err
		}
		if i+len(f.Exchanges) > 0 {
			added = append(added, ',')
		}
		added = append(added, text...)
	}
	var out bytes.Buffer
	err := json.Indent(&out, slices.Concat(f.text[:f.end], added, f.text[f.end:], []byte("\n")), "", "  ")
	return out.Bytes(), err
}

// A Reference names an exchange or a queue in an export.
type Reference struct {
	kind        ladder.BindingTarget
	VHost, Name string
}

// String describes the object for a person.
func (r Reference) String() string {
	if r.VHost == "" {
		return fmt.Sprintf("%s %q", r.kind, r.Name)
	}
	return fmt.Sprintf("%s %q in virtual host %q", r.kind, r.Name, r.VHost)
}

func (r Reference) isBuiltIn() bool {
	return r.kind == ladder.ToExchange && (r.Name == "" || strings.HasPrefix(r.Name, "amq."))
}

type object struct {
	Name      string `json:"name"`
	VHost     string `json:"vhost"`     // "" in the export of one virtual host
	Arguments any    `json:"arguments"` // can be an empty array
}

func (o object) argument(name string) string {
	arguments, _ := o.Arguments.(map[string]any)
	value, _ := arguments[name].(string)
	return value
}

type binding struct {
	VHost           string `json:"vhost"`
	Source          string `json:"source"`
	Destination     string `json:"destination"`
	DestinationType string `json:"destination_type"`
}
