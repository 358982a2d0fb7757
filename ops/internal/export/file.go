// Package export repairs a definitions file that RabbitMQ exported. The repair adds the internal
// exchanges of ladders, which RabbitMQ omits, and drops bindings to transient objects that are not
// in the file. The package does no I/O.
package export

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// A File is a definitions file that RabbitMQ wrote. The file can have millions of objects, so File
// keeps little more than the text and the objects' names.
type File struct {
	// Dropped are the transient objects that have bindings but are not in the file.
	Dropped []Reference

	text              []byte
	defined           map[Reference]bool
	queues            map[queueID]bool   // filled when it is first needed
	marks             map[Reference]bool // undefined exchanges that are bound to themselves
	missingInBindings []Reference        // undefined sources and destinations of bindings
	// missingInArguments has the alternate and dead-letter exchanges that an object names before
	// Parse has read their definition. The definition may follow, so Missing checks them again.
	missingInArguments []Reference
	exchangesEnd       int    // offset of the bracket that closes the exchanges
	cuts               []span // text to remove: the bindings of Dropped, guards, and transient parameters
}

// A span is a range of byte offsets in File.text.
type span struct{ from, to int }

// Parse reads an export in UTF-8, or in UTF-16 with a byte order mark.
func Parse(file []byte) (*File, error) {
	text, err := content.FileText(file)
	if err != nil {
		return nil, err
	}
	f := &File{text: bytes.TrimRight(text, " \t\r\n"), defined: map[Reference]bool{}, marks: map[Reference]bool{}}
	if err := json.Unmarshal(f.text, new(struct{})); err != nil {
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			err = fmt.Errorf("line %d: %w", content.Line(f.text, int(syntax.Offset)), err)
		}
		return nil, err
	}
	values := valueSpans(f.text)
	exchanges := values["exchanges"]
	if !bytes.HasPrefix(f.text[exchanges.from:exchanges.to], []byte("[")) {
		return nil, errors.New(`it has no list "exchanges"`)
	}
	f.exchangesEnd = exchanges.to - 1
	return f, cmp.Or(
		decodeEach(f.text, exchanges, f.objectVisitor(ladder.ToExchange, topic.AlternateExchange)),
		decodeEach(f.text, values["queues"], f.objectVisitor(ladder.ToQueue, "x-dead-letter-exchange")),
		decodeEach(f.text, values["bindings"], f.bindingVisitor()),
		decodeEach(f.text, values["parameters"], f.dropTransient),
	)
}

// objectVisitor returns a function that records a queue or an exchange as defined. If the given
// argument, such as x-dead-letter-exchange, names an undefined exchange, the function records that
// exchange as missing.
//
// Bindings alone would not reveal every missing exchange. The exchange that delivered to a deleted
// queue has no binding left, but is still needed to send messages to the parking queue.
func (f *File) objectVisitor(kind ladder.BindingTarget, argument string) func(object, span) {
	return func(o object, _ span) {
		f.defined[Reference{kind, o.VHost, o.Name}] = true
		if r := (Reference{ladder.ToExchange, o.VHost, o.argument(argument)}); f.lacks(r) {
			f.missingInArguments = append(f.missingInArguments, r)
		}
	}
}

// bindingVisitor returns a function that records a binding's source and destination if they are
// undefined. If an undefined object is transient, the function adds the binding to f.cuts instead.
func (f *File) bindingVisitor() func(binding, span) {
	dropped := map[Reference]bool{}
	bound := map[Reference]bool{}
	return func(b binding, at span) {
		if b.isGuard() { // restored, it would keep its exchange from going away with the queue
			f.cuts = append(f.cuts, at)
			return
		}
		ends := []Reference{
			{kind: ladder.ToExchange, VHost: b.VHost, Name: b.Source},
			{kind: ladder.BindingTarget(b.DestinationType), VHost: b.VHost, Name: b.Destination},
		}
		if ends[0] == ends[1] && f.lacks(ends[0]) {
			f.marks[ends[0]] = true
		}
		for _, r := range ends {
			missingTransient := f.lacks(r) && isTransient(r, b)
			if missingTransient || f.isOrphanedPresence(r) || f.isOrphanedSplitter(r, b) {
				f.cuts = append(f.cuts, at)
				if !dropped[r] {
					dropped[r] = true
					f.Dropped = append(f.Dropped, r)
				}
				return
			}
		}
		for _, r := range ends {
			if f.lacks(r) && !bound[r] {
				bound[r] = true
				f.missingInBindings = append(f.missingInBindings, r)
			}
		}
	}
}

// dropTransient removes the parameter that RabbitMQ stores while deleting an exchange. A broker
// that imported the parameter would ignore declarations of that exchange. Exports can contain the
// parameter because our consumers regularly call exchange.delete to test whether they are paused.
func (f *File) dropTransient(p parameter, at span) {
	if p.Component == "exchange-delete-in-progress" {
		f.cuts = append(f.cuts, at)
	}
}

func (f *File) lacks(r Reference) bool { return !r.isBuiltIn() && !f.defined[r] }

// WithExchanges returns the file as indented JSON with the exchanges added. It omits the bindings
// of Dropped, guards, and transient parameters.
func (f *File) WithExchanges(exchanges []any) ([]byte, error) {
	var added []byte
	for _, exchange := range exchanges {
		text, err := json.Marshal(exchange)
		if err != nil {
			return nil, err
		}
		added = append(append(added, ','), text...)
	}
	insertion := span{f.exchangesEnd, f.exchangesEnd}
	edits := append(slices.Clone(f.cuts), insertion)
	slices.SortFunc(edits, func(a, b span) int { return a.from - b.from })
	var pieces [][]byte
	from := 0
	for _, edit := range edits {
		pieces = append(pieces, f.text[from:edit.from])
		from = edit.to
		if edit == insertion {
			pieces = append(pieces, added)
		}
	}
	return indent(append(pieces, f.text[from:])), nil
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
	Key             string `json:"routing_key"`
}

func (b binding) isGuard() bool {
	return route.IsGuardKey(b.Key) && b.Source == b.Destination && b.DestinationType == string(ladder.ToExchange)
}

type parameter struct {
	Component string `json:"component"`
}
