package timer

import (
	"math"
	"time"
)

// A row that was edited by hand can have any time from 4714 BC to the year 294276, or an infinite
// one. Such a time overflows in arithmetic, and Go can't decode it, which would fail the statement
// for all other rows too. So a statement clamps each stored time that it computes with or returns.
// Conditions and orders use the bare column, because they need its index.
//
// A constraint would need a migration that locks the tables, and that fails if such a row exists.

// The bounds leave room for any zone within the years that JSON allows.
var (
	earliestTime = time.Date(1, time.January, 3, 0, 0, 0, 0, time.UTC)
	latestTime   = time.Date(9999, time.December, 29, 0, 0, 0, 0, time.UTC)
)

// clampSQL returns an expression for a time between earliestTime and latestTime. It keeps NULL,
// which least and greatest would replace.
func clampSQL(at string) string {
	earliest := `'` + earliestTime.Format(time.RFC3339) + `'`
	latest := `'` + latestTime.Format(time.RFC3339) + `'`
	return `CASE WHEN ` + at + ` < ` + earliest + ` THEN ` + earliest + ` WHEN ` + at + ` > ` + latest + ` THEN ` + latest + ` ELSE ` + at + ` END`
}

// jsonTimeSQL returns an expression for a clamped time as JSON. An old time is written in UTC,
// because the offset of the session's zone can have seconds before 1973, which Go can't decode.
func jsonTimeSQL(at string) string {
	clamped := clampSQL(at)
	return `CASE WHEN ` + at + ` < '1973-01-01Z' THEN to_json(to_char(` + clamped + ` AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'))
        ELSE to_json(` + clamped + `) END`
}

// microsUntilSQL returns an expression for the microseconds until a clamped time, by the database's
// clock. Convert the result with fromMicros.
func microsUntilSQL(at string) string {
	return `(extract(epoch FROM ` + clampSQL(at) + ` - clock_timestamp()) * 1e6)::bigint`
}

// unixMicrosSQL returns an expression for a clamped time as Unix time in microseconds.
func unixMicrosSQL(at string) string {
	return `(extract(epoch FROM ` + clampSQL(at) + `) * 1e6)::bigint`
}

// fromMicros converts microseconds, clamped to the 292 years that a Duration can hold.
func fromMicros(micros int64) time.Duration {
	const limit = math.MaxInt64 / int64(time.Microsecond)
	return time.Duration(min(max(micros, -limit), limit)) * time.Microsecond
}
