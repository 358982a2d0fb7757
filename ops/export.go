package ops

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder/internal/textfile"
)

// An export is a definitions file that RabbitMQ wrote. Only its text has everything.
type export struct {
	Exchanges []exportedObject  `json:"exchanges"`
	Queues    []exportedObject  `json:"queues"`
	Bindings  []exportedBinding `json:"bindings"`

	text []byte
	end  int // offset of the bracket that closes the exchanges
}

type exportedObject struct {
	Name      string `json:"name"`
	VHost     string `json:"vhost"`     // "" in the export of one virtual host
	Arguments any    `json:"arguments"` // can be an empty array
}

func (o exportedObject) argument(name string) string {
	arguments, _ := o.Arguments.(map[string]any)
	value, _ := arguments[name].(string)
	return value
}

type exportedBinding struct {
	VHost           string `json:"vhost"`
	Source          string `json:"source"`
	Destination     string `json:"destination"`
	DestinationType string `json:"destination_type"`
}

func parseExport(file []byte) (*export, error) {
	text, err := textfile.Decode(file)
	if err != nil {
		return nil, err
	}
	e := &export{text: bytes.TrimRight(text, " \t\r\n")}
	if err := json.Unmarshal(e.text, e); err != nil {
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			err = fmt.Errorf("line %d: %w", textfile.Line(e.text, int(syntax.Offset)), err)
		}
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(e.text))
	_, _ = d.Token() // the text is a valid object, or null
	for d.More() {
		key, _ := d.Token()
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return nil, err
		}
		if key == "exchanges" && value[0] == '[' {
			e.end = int(d.InputOffset()) - 1
		}
	}
	if e.end == 0 {
		return nil, errors.New(`it has no list "exchanges"`)
	}
	return e, nil
}

// with returns the indented text with more exchanges.
func (e *export) with(exchanges []definedExchange) ([]byte, error) {
	var added []byte
	for i, exchange := range exchanges {
		text, err := json.Marshal(exchange)
		if err != nil {
			return nil, err
		}
		if i+len(e.Exchanges) > 0 {
			added = append(added, ',')
		}
		added = append(added, text...)
	}
	var out bytes.Buffer
	err := json.Indent(&out, slices.Concat(e.text[:e.end], added, e.text[e.end:], []byte("\n")), "", "  ")
	return out.Bytes(), err
}
