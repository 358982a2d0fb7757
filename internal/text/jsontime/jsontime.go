// Package jsontime replaces times that cannot be marshaled to JSON. A publisher can put any time
// into a message, but package json fails for years before 0 and after 9999.
package jsontime

import "time"

// OrNil returns t, or nil if t cannot be marshaled to JSON.
func OrNil(t time.Time) *time.Time {
	if _, err := t.MarshalJSON(); err != nil {
		return nil
	}
	return &t
}

// OrZero returns t, or the zero time if t cannot be marshaled to JSON.
func OrZero(t time.Time) time.Time {
	if OrNil(t) == nil {
		return time.Time{}
	}
	return t
}
