package management

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"
)

// maxElements limits the elements of all lists in an answer. An element of two bytes can become a
// struct of hundreds, so a limit on the answer's size is not enough.
const maxElements = 1_000_000

// decoding has the rules of json.Unmarshal, but stops at the first value of a wrong type.
var decoding = jsonv2.JoinOptions(json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false))

// unmarshal is like json.Unmarshal, but one huge number does not spoil the answer. Erlang's
// integers have no limit, and a user can put any of them into a policy or an argument. The broker
// also computes with them, for example the time at which a delayed retry is due.
func unmarshal(text []byte, result any) error {
	clamped, err := scan(text)
	if err != nil {
		return err
	}
	err = jsonv2.Unmarshal(text, result, decoding)
	if err != nil && clamped != nil {
		return jsonv2.Unmarshal(clamped, result, decoding)
	}
	return err
}

// scan checks an answer against maxElements. If the answer has numbers beyond the range of int64,
// scan returns a copy in which they are limited to that range.
func scan(text []byte) (clamped []byte, err error) {
	d := jsontext.NewDecoder(bytes.NewBuffer(text), decoding)
	copied := 0
	for elements := 0; elements <= maxElements; {
		parent, _ := d.StackIndex(d.StackDepth())
		token, err := d.ReadToken()
		switch {
		case errors.Is(err, io.EOF) && clamped == nil:
			return nil, nil
		case errors.Is(err, io.EOF):
			return append(clamped, text[copied:]...), nil
		case err != nil:
			return nil, err
		case parent == '[' && token.Kind() != ']':
			elements++
		}
		if token.Kind() != '0' {
			continue
		}
		written := token.String()
		number, _ := strconv.ParseFloat(written, 64) // infinite if it is out of range
		if math.Abs(number) >= math.MaxInt64 {
			end := int(d.InputOffset())
			clamped = append(clamped, text[copied:end-len(written)]...)
			clamped = strconv.AppendInt(clamped, Integer(number), 10)
			copied = end
		}
	}
	return nil, fmt.Errorf("its lists have over %d elements", maxElements)
}

// Integer rounds a number down, and limits it to the range of int64. A plain conversion can turn a
// huge number into a negative one.
func Integer(number float64) int64 {
	switch {
	case number >= math.MaxInt64:
		return math.MaxInt64
	case number <= math.MinInt64:
		return math.MinInt64
	}
	return int64(math.Floor(number))
}
