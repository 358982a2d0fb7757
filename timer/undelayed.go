package timer

import (
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// A message that is stored without Delay and At is never replaced. The table timers has room for
// one row with each key, so a newer timer gives the older message another key: storage.OlderKey.
// The message keeps its row, and with it its place in the order of its transaction. Moving it to
// the outbox table would lose that place, and a migration can't change the primary key, because it
// only adds.

// isIrreplaceableSQL returns the condition that a row must not be replaced. Only undelayed messages
// have an id of version 8 (see order.go). A key that ends with the id names this one message, so
// scheduling that key again corrects the message.
func isIrreplaceableSQL(row string) string {
	return fmt.Sprintf(`(substr(%[1]s.message_id::text, 15, 1) = '8' AND right(%[1]s.key, 36) <> %[1]s.message_id::text)`, row)
}

// olderKeySQL is storage.OlderKey for two SQL expressions.
func olderKeySQL(key, id string) string { return key + ` || '@' || ` + id + `::text` }

// onConflictSQL returns the clause that decides about the waiting timer "t", whose key a new timer
// wants. If the condition keep is true, t stays as it is. If t is irreplaceable, it gets another
// key, and the statement must insert the new timer again. Otherwise the new timer replaces t.
func onConflictSQL(keep string) string {
	columns := []string{"due", "message_id", "content_type", "headers", "body"}
	values := make([]string, len(columns))
	for i, column := range columns {
		values[i] = fmt.Sprintf(`CASE WHEN is_kept OR is_irreplaceable THEN t.%[1]s ELSE excluded.%[1]s END`, column)
	}
	return `ON CONFLICT (destination, key) DO UPDATE SET (key, ` + strings.Join(columns, ", ") + `) = (
        SELECT CASE WHEN is_irreplaceable AND NOT is_kept THEN ` + olderKeySQL("t.key", "t.message_id") + ` ELSE t.key END,
            ` + strings.Join(values, ", ") + `
        FROM (SELECT ` + keep + `, ` + isIrreplaceableSQL("t") + ` OFFSET 0) AS found (is_kept, is_irreplaceable))`
}

// mayPrecede reports whether a batch can have two timers with the same key, in this order.
func mayPrecede(earlier storage.Record, later Timer) bool {
	return earlier.IsUndelayed && !earlier.IfAbsent && !later.IfAbsent
}

// messageIDBytes is the length of a UUID as text.
const messageIDBytes = 36

// cutMessageID splits a key that has the form of storage.OlderKey.
func cutMessageID(key string) (timerKey, id string, ok bool) {
	timerKey, id, ok = strings.CutLast(key, "@")
	return timerKey, id, ok && len(id) == messageIDBytes
}
