package timer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// A Filter selects the timers for [Timers.ListDue] and [Timers.CountDue], or the recurring
// schedules for [Timers.Forecast]. The zero Filter selects everything.
type Filter struct {
	// Destination selects one destination. Defaults to "", which selects all.
	Destination string
	// Prefix, Contains and Unsendable work as in [ListOptions].
	Prefix, Contains string
	Unsendable       bool
	// Since and Until select due times at or after Since, and before Until. Each defaults to no
	// limit.
	Since, Until time.Time
}

// DueOptions selects a page of [Timers.ListDue]. Its zero value selects the first page.
type DueOptions struct {
	// After is the last timer of the previous page. Only its Due, Destination, Key and MessageID
	// matter, and the timer need not exist any more. The zero value selects the first page.
	After DueEntry
	// Limit is the number of timers on a page. Defaults to 100.
	Limit int
	// BodyBytes is the number of bytes to return of each body. Defaults to 0, which also omits the
	// content type and the headers.
	BodyBytes int
}

// A DueEntry is a timer as [Timers.ListDue] returns it.
type DueEntry struct {
	Destination string `json:"destination"`
	Entry
	// ContentType, Headers and Body are set only if DueOptions.BodyBytes is positive. Body is
	// truncated to BodyBytes.
	ContentType string            `json:"content_type,omitempty"`
	Headers     map[string]string `json:"headers,omitempty"`
	Body        []byte            `json:"body,omitempty"`
	// Size is the size of the whole body in bytes.
	Size int `json:"size"`
}

func (f Filter) check(splits ...time.Time) error {
	err := errors.Join(checkKey(f.Prefix), checkKey(f.Contains))
	if f.Destination != "" {
		err = errors.Join(checkDestination(f.Destination), err)
	}
	switch {
	case err != nil:
		return err
	case !f.Until.IsZero() && !f.Until.After(f.Since):
		return fmt.Errorf("%w: Until %v: must be later than Since %v", ladder.ErrInvalidConfig, f.Until, f.Since)
	case !slices.IsSortedFunc(splits, time.Time.Compare):
		return fmt.Errorf("%w: splits %v: must be sorted, the earliest first", ladder.ErrInvalidConfig, splits)
	}
	return nil
}

// queryArgs collects the arguments of a statement that is built at run time. Such a statement
// leaves out unused conditions, so that PostgreSQL can choose the best index.
type queryArgs []any

// add appends an argument, and returns its placeholder with a cast, such as "$2::text".
func (a *queryArgs) add(value any, sqlType string) string {
	*a = append(*a, value)
	return "$" + strconv.Itoa(len(*a)) + "::" + sqlType
}

func (a *queryArgs) addTime(at time.Time) string { return a.add(ceilTime(at).UTC(), "timestamptz") }

// nameCondition returns the SQL condition on destination and key, for timers or schedules.
func (f Filter) nameCondition(args *queryArgs) string {
	condition := "true"
	if f.Destination != "" {
		condition += " AND destination = " + args.add(f.Destination, "text")
	}
	if f.Prefix != "" {
		condition += fmt.Sprintf(" AND key >= %[1]s AND starts_with(key, %[1]s)", args.add(f.Prefix, "text"))
	}
	if f.Contains != "" {
		format, value := containsSQL(f.Contains)
		condition += " AND " + fmt.Sprintf(format, args.add(value, "text"))
	}
	return condition
}

// conditions returns the filter as SQL conditions for ladder.timers and for ladder.outbox.
func (f Filter) conditions(args *queryArgs) (timers, outbox string) {
	both := f.nameCondition(args)
	// A period that reaches a bound of clampSQL includes the timers that are listed at that bound.
	if f.Since.After(earliestTime) {
		both += " AND due >= " + args.addTime(f.Since)
	}
	if !f.Until.IsZero() && !f.Until.After(latestTime) {
		both += " AND due < " + args.addTime(f.Until)
	}
	if f.Unsendable {
		return "false", both + " AND retry_at = '-infinity'"
	}
	return both, both
}

// listDueFormat selects a page of ListDue. The format's arguments are the union of the queries for
// both tables, the limit, and the optional content columns.
var listDueFormat = `
SELECT coalesce(json_agg(page ORDER BY stored_due, destination, key, message_id), '[]')::text FROM (
    SELECT destination, key, message_id, due AS stored_due, ` + jsonTimeSQL("due") + ` AS due, ` + deadlineSQL + `,
        attempts, error, unsendable, backing_off, octet_length(body) AS size%[3]s
    FROM (%[1]s) AS listed ORDER BY stored_due, destination, key, message_id LIMIT %[2]s
) AS page`

// The queries of listDueFormat. The arguments of each are a condition and the limit.
const (
	dueTimersFormat = `(SELECT ` + timerColumnsSQL + `, 0 AS attempts, NULL::text AS error, false AS unsendable, false AS backing_off
        FROM ladder.timers WHERE %s ORDER BY due, destination, key, message_id LIMIT %s)`
	dueOutboxFormat = `(SELECT ` + timerColumnsSQL + `, attempts, error, ` + isUnsendableSQL + `, ` + isBackingOffSQL + `
        FROM ladder.outbox WHERE %s ORDER BY due, destination, key, message_id LIMIT %s)`
)

// textHeadersSQL converts all header values to strings. A row that was edited by hand can have
// values of other JSON types. Relays reject such a timer, but ListDue must still show it.
const textHeadersSQL = `CASE WHEN jsonb_typeof(headers) = 'object' THEN (
    SELECT jsonb_object_agg(h.key, h.value) FROM jsonb_each_text(headers) AS h WHERE h.key <> '` + storage.HeaderDeadline + `'
) END AS headers`

// ListDue returns a page of timers, including those that are being sent or are unsendable. They are
// sorted by due time, then by destination, key and MessageID. An empty page is the end of the list.
// A timer that is moved between two calls can be on both pages, or on neither.
func (t *Timers) ListDue(ctx context.Context, db DB, filter Filter, options DueOptions) ([]DueEntry, error) {
	after := options.After
	switch err := errors.Join(filter.check(), checkKey(after.Key), checkKey(after.MessageID)); {
	case err != nil:
		return nil, err
	case !isText(after.Destination): // it can be longer than a key, and invalid if it was stored by SQL
		return nil, fmt.Errorf("%w: the destination %.300q in After: must be %s", ErrInvalidKey, after.Destination, textRule)
	case options.Limit < 0:
		return nil, fmt.Errorf("%w: Limit %d: must be positive", ladder.ErrInvalidConfig, options.Limit)
	case options.BodyBytes < 0:
		return nil, fmt.Errorf("%w: BodyBytes %d: must be positive", ladder.ErrInvalidConfig, options.BodyBytes)
	}
	options.Limit = cmp.Or(options.Limit, defaultLimit)
	return t.store.DuePage(ctx, db, filter, options)
}

func (p postgres) DuePage(ctx context.Context, db DB, filter Filter, options DueOptions) ([]DueEntry, error) {
	var args queryArgs
	timers, outbox := filter.conditions(&args)
	limit := args.add(options.Limit, "bigint")
	var queries []string
	for _, later := range followsSQL(options.After, filter, &args) {
		queries = append(queries,
			fmt.Sprintf(dueTimersFormat, timers+" AND "+later, limit),
			fmt.Sprintf(dueOutboxFormat, outbox+" AND "+later, limit))
	}
	var content string
	if options.BodyBytes > 0 {
		content = `, content_type, ` + textHeadersSQL + `, encode(substr(body, 1, least(` + args.add(options.BodyBytes, "bigint") + `, octet_length(body))::int), 'base64') AS body`
	}
	statement := fmt.Sprintf(listDueFormat, strings.Join(queries, " UNION ALL "), limit, content)
	return scanDueEntries(p.queryRow(ctx, db, statement, args...))
}

// scanDueEntries decodes the result of listDueFormat.
func scanDueEntries(page pgx.Row) ([]DueEntry, error) {
	rows, err := scanJSON[[]struct {
		DueEntry
		storedDeadline
	}](page)
	if err != nil {
		return nil, err
	}
	entries := make([]DueEntry, len(rows))
	for i, row := range rows {
		entries[i] = row.DueEntry
		entries[i].Deadline = row.parse()
	}
	return entries, nil
}

// followsSQL returns conditions that exclude each other. A timer that the filter selects meets one of
// them if it comes after e in the order of ListDue.
func followsSQL(e DueEntry, f Filter, args *queryArgs) []string {
	if e.Due.IsZero() {
		return []string{"true"}
	}
	destination := args.add(e.Destination, "text")
	key := args.add(e.Key, "text")
	id := args.add(e.MessageID, "text")
	name := `(` + destination + `, ` + key + `, ` + id + `)`
	due := args.addTime(e.Due)
	switch {
	case e.Due.Equal(earliestTime):
		due = storedDueSQL(name, due, `'-infinity'`)
	case e.Due.Equal(latestTime):
		due = storedDueSQL(name, due, due)
	}
	place := `(` + due + `, ` + destination + `, ` + key + `)`
	// PostgreSQL expects this condition to drop few rows, so the last pages use the index too.
	isNew := `((due, destination, key) <> ` + place + ` OR message_id::text COLLATE "C" > ` + id + `)`
	if f.Destination == "" || f.Destination != e.Destination {
		return []string{`(due, destination, key) >= ` + place + ` AND ` + isNew}
	}
	// Beside a condition on the destination, a comparison of rows would make the scan of
	// dueNameIndex begin at the instant's first timer. With "due =", PostgreSQL could scan the
	// primary key instead.
	return []string{
		`due BETWEEN ` + due + ` AND ` + due + ` AND key >= ` + key + ` AND ` + isNew,
		`due > ` + due,
	}
}

// storedDueSQL returns the real due time of the named timer, which was listed with a clamped one.
// If the timer has been deleted or moved since, the result is the earliest time that it can have
// had. The next page can then repeat timers, but skips none.
func storedDueSQL(name, listed, earliest string) string {
	isTimer := `(destination, key, message_id::text) = ` + name + ` AND ` + clampSQL("due") + ` = ` + listed
	return `coalesce((SELECT due FROM ladder.timers WHERE ` + isTimer + `), (SELECT due FROM ladder.outbox WHERE ` + isTimer + `), ` + earliest + `)`
}

// countDueFormat counts timers by period. Its format arguments are the conditions for the two
// tables, and an expression for the index of a timer's period.
const countDueFormat = `
SELECT coalesce(json_object_agg(period, n), '{}')::text FROM (
    SELECT %[3]s AS period, count(*) AS n
    FROM (SELECT due FROM ladder.timers WHERE %[1]s UNION ALL SELECT due FROM ladder.outbox WHERE %[2]s) AS selected GROUP BY 1
) AS counted`

// CountDue counts the timers that [Timers.ListDue] lists. The splits are sorted times, such as the
// beginnings of days, that divide the filter's period into parts. The result has one count for each
// part, starting with the part before splits[0]. Without splits, the only count is the total.
//
// CountDue reads every timer that it counts.
func (t *Timers) CountDue(ctx context.Context, db DB, filter Filter, splits ...time.Time) ([]int, error) {
	if err := filter.check(splits...); err != nil {
		return nil, err
	}
	return t.store.DueCounts(ctx, db, filter, splits)
}

func (p postgres) DueCounts(ctx context.Context, db DB, filter Filter, splits []time.Time) ([]int, error) {
	var args queryArgs
	timers, outbox := filter.conditions(&args)
	period := "0"
	if len(splits) > 0 {
		texts := make([]string, len(splits)) // not all drivers take arrays
		for i, at := range splits {
			texts[i] = ceilTime(at).UTC().Format(time.RFC3339Nano)
		}
		// The subquery makes PostgreSQL parse the array once instead of once for each row.
		period = `width_bucket(due, (SELECT ` + args.add("{"+strings.Join(texts, ",")+"}", "text") + `::timestamptz[]))`
	}
	byPeriod, err := scanJSON[map[int]int](p.queryRow(ctx, db, fmt.Sprintf(countDueFormat, timers, outbox, period), args...))
	if err != nil {
		return nil, err
	}
	counts := make([]int, len(splits)+1)
	for i, n := range byPeriod {
		counts[i] = n
	}
	return counts, nil
}
