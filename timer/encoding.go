package timer

import "fmt"

// This file recovers the UTF-8 bytes that a program has stored in a column of type text. In a
// database with an encoding such as LATIN1, those bytes depend on the program's client_encoding.
// With UTF8, which lib/pq always sets, PostgreSQL converts the text. Without the setting, it stores
// the bytes unchanged.

// inClientEncodingSQL returns the bytes of a value, as a program with our client_encoding has
// stored them.
func inClientEncodingSQL(value string) string {
	return `convert_to(` + value + `, (SELECT pg_client_encoding()))`
}

// inAnyEncodingSQL returns the SQL condition that the bytes of a value match, even if the program
// that has stored them had another client_encoding.
func inAnyEncodingSQL(value string, matches func(bytes string) string) string {
	ours := matches(inClientEncodingSQL(value))
	others := matches(fmt.Sprintf(otherEncodingFormat, value))
	return `(` + ours + ` OR ` + others + `)`
}

// otherEncodingFormat yields a value's UTF-8 bytes, or no bytes if all clients store the value
// alike. It leaves valid UTF-8 unconverted, because the conversion could fail: WIN1252, for example,
// has no character for some bytes.
//
// The CASE yields bytes, and not a condition. The planner would expect such a condition to match
// half of all rows, and choose a slower plan.
const otherEncodingFormat = `CASE
    WHEN (SELECT getdatabaseencoding() IN ('UTF8', 'SQL_ASCII')) OR %[1]s ~ '^[[:ascii:]]*$' THEN ''::bytea
    WHEN encode(convert_to(%[1]s, getdatabaseencoding()), 'hex') ~ '` + hexUTF8Pattern + `'
        THEN convert_to(%[1]s, getdatabaseencoding())
    ELSE convert_to(%[1]s, 'UTF8') END`

// hexUTF8Pattern matches hex-encoded UTF-8, whose characters have one to four bytes.
const hexUTF8Pattern = `^(?:[0-7].|[cd].[89ab].|e.(?:[89ab].){2}|f.(?:[89ab].){3})*$`
