package overview

import (
	"slices"
	"strconv"
	"strings"

	"github.com/rabbitladder/ladder/internal/text/humanize"
)

const (
	// MaxNamedKeys is how many customer keys a summary names. It only counts the others.
	MaxNamedKeys = 3
	maxKeyBytes  = 40 // enough for a UUID
)

// QuoteKey quotes a customer key for a summary. A long key loses its middle, because keys often
// differ only at their end. Backticks are escaped, so that no key looks like a suggested command.
func QuoteKey(key string) string {
	if len(key) > maxKeyBytes {
		key = humanize.Shorten(key, maxKeyBytes/2) + strings.ToValidUTF8(key[len(key)-maxKeyBytes/2:], "")
	}
	return strings.ReplaceAll(strconv.Quote(key), "`", `\x60`)
}

// ListKeys joins the descriptions of some customer keys, and counts the rest of the total.
func ListKeys(named []string, total int) string {
	if more := total - len(named); more > 0 {
		named = append(slices.Clip(named), "and "+humanize.Number(more)+" more")
	}
	return strings.Join(named, ", ")
}

// ListHeldKeys names the first held-back customer keys with their queues, and counts the others.
func (o *Overview) ListHeldKeys() string {
	var named []string
	for _, q := range o.Queues {
		for _, k := range q.Keys[:min(len(q.Keys), MaxNamedKeys-len(named))] {
			named = append(named, QuoteKey(k.Key)+" in "+q.Queue)
		}
	}
	return ListKeys(named, o.HeldKeys)
}
