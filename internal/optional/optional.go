// Package optional reads values that can be absent, such as a count that the broker did not report
// or a flag that was not given.
package optional

// OrZero returns *p, or the zero value if p is nil.
func OrZero[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
