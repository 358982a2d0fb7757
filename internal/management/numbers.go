package management

import (
	"bytes"
	"encoding/json"
	"errors"
	"math"
	"strconv"
)

// unmarshal is like json.Unmarshal, but one huge number does not spoil the answer. Erlang's
// integers have no limit, and a user can put any of them into a policy or an argument. The broker
// also computes with them, for example the time at which a delayed retry is due.
func unmarshal(text []byte, result any) error {
	err := json.Unmarshal(text, result)
	if _, isMismatch := errors.AsType[*json.UnmarshalTypeError](err); !isMismatch {
		return err
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	var answer any
	if err := d.Decode(&answer); err != nil {
		return err
	}
	if text, err = json.Marshal(clampNumbers(answer)); err != nil {
		return err
	}
	return json.Unmarshal(text, result)
}

// clampNumbers limits the numbers in a value to the range of int64. It changes maps and slices in
// place.
func clampNumbers(value any) any {
	switch v := value.(type) {
	case map[string]any:
		for key := range v {
			v[key] = clampNumbers(v[key])
		}
	case []any:
		for i := range v {
			v[i] = clampNumbers(v[i])
		}
	case json.Number:
		number, _ := strconv.ParseFloat(v.String(), 64) // infinite if it is out of range
		if math.Abs(number) >= math.MaxInt64 {
			return Integer(number)
		}
	}
	return value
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
