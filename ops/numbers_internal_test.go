package ops

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

func TestAFilterReportsAMatchInsideANumber(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text, body string
		isInside   bool
	}{
		{`"customer": 17`, `{"customer":17}`, false},
		{`"customer": 17`, `{"customer":170}`, true},
		{`\"customer\": 17`, `{"customer":170}`, true},
		{`"customer": 17`, `[{"customer":170},{"customer":17}]`, false},
		{`"customer": 17`, `{"inner":"{\"customer\":170}"}`, true},
		{`"customer": 17`, `{"inner":"{\"customer\":17}"}`, false},
		{`"customer": 17`, "{\x00\"\x00c\x00u\x00s\x00t\x00o\x00m\x00e\x00r\x00\"\x00:\x001\x007\x000\x00}\x00", true},
		{"17", "C0017", true},
		{"17", "17.5", true},
		{"17", "0.17", true},
		{"17", "17e3", true},
		{"17", "17E+2", true},
		{"17", "17eur", false},
		{"17", "It was no.17.", false},
		{"17", "[16,17,18]", false},
		{"17", `\u002017`, false},
		{"11", "111", true},
		{"cust_17", "cust_170", true},
		{"order-", "order-170", false},
		{"١٧", "١٧٠", true},
		{"tenant: 47", "", true},
		{"tenant: 4711", "", false},
	} {
		for _, allowed := range []bool{false, true} {
			m := Delayed{guard: newNumberGuard()}
			m.Message = amqp.Publishing{Body: []byte(c.body), Headers: amqp.Table{"tenant": int32(4711)}}
			assert.True(t, Filter{Text: c.text, InsideNumbers: allowed}.Delayed(m), c)
			assert.False(t, Filter{Except: c.text}.Delayed(m), c)
			assert.Equal(t, c.isInside && !allowed, m.guard.check("", true) != nil, c)
			assert.NoError(t, m.guard.check("", false), c)
		}
	}
}
