package ops_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

func failedOrder() *ladder.Delivery {
	return &ladder.Delivery{
		Destination: "email.delivery", Failure: &ladder.Failure{Reason: "No such mailbox"},
		MessageId: "first", CorrelationId: "second",
		Body: []byte(`{"customer":17,"name": "M\u00fcller","path":"a\/b","mood":"\ud83d\ude00","town":"ΟΔΟΣ"} C:\new`),
		Headers: amqp.Table{
			"Tenant": "acme", "raw": []byte("bytes"), "outer": amqp.Table{"ids": []any{int32(4711), 25000000.0}},
			ladder.HeaderFailureLast: int64(1999), ladder.HeaderFailureReason: "No such mailbox",
		},
	}
}

func TestFilterText(t *testing.T) {
	t.Parallel()
	d := failedOrder()
	p := ops.Parked{MessageID: d.MessageId, Destination: d.Destination, Message: amqp.Publishing{CorrelationId: d.CorrelationId, Headers: d.Headers, Body: d.Body}}
	for found, texts := range map[bool][]string{
		true: {
			"FIRST", "second", "email.", "such MAILBOX", `"customer": 17`, "{\n  \"customer\" : 17,", " 17 ", `"name":"müller"`, `M\u00fc`,
			"a/b", "😀", "οδος", `c:\new`, "tenant", "tenant: ACME", "tenant:acme", "bytes", "outer", "ids: 4711", "25000000",
		},
		false: {"1999", "ladder-", "firstsecond", "first second", "suchmailbox", "muller", `"customer": 1,`, " 7", "e.*l", "acme raw"},
	} {
		for _, text := range texts {
			assert.Equal(t, found, ops.Filter{Text: text}.Failed(d), text)
			assert.Equal(t, found, ops.Filter{Text: text}.Parked(p), text)
			assert.Equal(t, !found, ops.Filter{Except: text}.Failed(d), text)
		}
	}
	assert.True(t, ops.Filter{}.Failed(&ladder.Delivery{}))
	assert.False(t, ops.Filter{Text: "first", Except: "acme"}.Failed(d))
	assert.False(t, ops.Filter{Text: " "}.Failed(d))
	assert.False(t, ops.Filter{Except: "\u00a0"}.Failed(&ladder.Delivery{}))
}

func TestFilterFindsEveryPartOfABody(t *testing.T) {
	t.Parallel()
	part := rapid.StringOf(rapid.RuneFrom([]rune("aAüÜσΣ😀 \n:,{]\"\\ud830/")))
	rapid.Check(t, func(t *rapid.T) {
		text := part.Draw(t, "text")
		d := &ladder.Delivery{Body: []byte(part.Draw(t, "before") + text + part.Draw(t, "after"))}
		require.Equal(t, text == "" || strings.TrimSpace(text) != "", ops.Filter{Text: strings.ToUpper(text)}.Failed(d))
	})
}

func TestFilterPeriod(t *testing.T) {
	t.Parallel()
	since := time.Date(2026, 12, 24, 9, 0, 0, 0, time.UTC)
	f := ops.Filter{Since: since, Until: since.Add(time.Hour)}
	for at, want := range map[time.Time]bool{since.Add(-1): false, since: true, f.Until.Add(-1): true, f.Until: false} {
		assert.Equal(t, want, f.Failed(&ladder.Delivery{Timestamp: since, Failure: &ladder.Failure{Last: at}}), at)
		assert.Equal(t, want, f.Failed(&ladder.Delivery{Timestamp: at, Failure: &ladder.Failure{}}), at)
		assert.Equal(t, want, f.Parked(ops.Parked{NotBefore: at}), at)
	}
	assert.False(t, ops.Filter{Until: since}.Failed(&ladder.Delivery{}))
	assert.False(t, ops.Filter{Until: since}.Parked(ops.Parked{}))
}

func BenchmarkFilter(b *testing.B) {
	d := failedOrder()
	d.Body = []byte(strings.Repeat(string(d.Body), 11)) // 1 KiB
	b.ReportAllocs()
	for b.Loop() {
		ops.Filter{Text: `"customer": 18`}.Failed(d)
	}
}

func TestExceptSparesWhatItCannotSearch(t *testing.T) {
	t.Parallel()
	const little, big = "M\x00\xfc\x00l\x00l\x00", "\x00M\x00\xfc\x00l\x00l"
	for _, c := range []struct {
		kind, encoding, body, reason string
		found                        bool
	}{
		{kind: "application/json; charset=utf-16", body: "\xff\xfe" + little, found: true},
		{body: "\xfe\xff" + big, found: true},
		{kind: `text/plain; charset="UTF-16BE"`, body: big, found: true},
		{encoding: "utf-16le", body: little, found: true},
		{body: "\"\x00" + little + "\"\x00", found: true},
		{kind: "text/plain; charset=utf-16le", body: "Müll!", found: true},
		{kind: "text/plain; charset=utf-16", body: little, found: true},
		{kind: "text/plain; charset=utf-16", body: "\x30\x75\x2d\x4e"},
		{body: "\xff\xfe\x00\x00M\x00\x00\x00"},
		{body: "M\x00\x00\x00\xfc\x00\x00\x00l\x00\x00\x00l\x00\x00\x00"},
		{kind: "text/plain; charset=iso-8859-1", body: "M\xfcll"},
		{kind: "text/plain; charset=utf-7", body: "M+APw-ll"},
		{body: "M\xfcll"},
		{reason: wire.DroppedHeadersReason + "customer"},
	} {
		d := &ladder.Delivery{Failure: &ladder.Failure{Reason: c.reason}}
		d.ContentType, d.ContentEncoding, d.Body = c.kind, c.encoding, []byte(c.body)
		assert.Equal(t, c.found, ops.Filter{Text: "müll"}.Failed(d), "%+v", c)
		selected, err := ops.Filter{Except: "müll"}.CheckFailed(d)
		assert.False(t, selected, "%+v", c)
		assert.Equal(t, !c.found, errors.Is(err, ops.ErrUnsearchable), "%+v", c)
		assert.Equal(t, c.found, ops.Filter{Except: "übrig"}.Failed(d), "%+v", c)
	}
}

func TestFilterUsesTheLastFailure(t *testing.T) {
	t.Parallel()
	published := time.Unix(1_800_000_000, 0)
	handled, died := published.Add(time.Hour), published.Add(2*time.Hour)
	failure := &ladder.Failure{Queue: "mailer", Reason: "busy", Last: handled}
	death := func(queue string, count int) []ladder.Death {
		return []ladder.Death{{Queue: queue, Reason: "rejected", Count: count, Time: died}}
	}
	for name, c := range map[string]struct {
		failure *ladder.Failure
		// handlerSaw has the deaths from before the handler's failure.
		deaths, handlerSaw []ladder.Death
		at                 time.Time
		rejected           bool
	}{
		"no record":                     {at: published},
		"dead-lettered":                 {deaths: death("mailer", 1), at: died, rejected: true},
		"dead-lettered twice":           {deaths: death("mailer", 2), rejected: true},
		"dead-lettered without a time":  {deaths: []ladder.Death{{Reason: "rejected", Count: 1}}, rejected: true},
		"retried, then dead-lettered":   {failure: failure, deaths: death("mailer", 1), at: died, rejected: true},
		"dead-lettered before and now":  {failure: failure, deaths: death("mailer", 2), handlerSaw: death("mailer", 1), rejected: true},
		"dead-lettered, and then tried": {failure: failure, deaths: death("other", 2), handlerSaw: death("other", 2), at: handled},
		"dead-lettered, and moved on":   {failure: failure, deaths: append(death("mailer.failed", 2), death("mailer", 1)...), at: died, rejected: true},
		"moved on by the failed queue":  {failure: failure, deaths: death("mailer.failed", 1), at: handled},
	} {
		d := &ladder.Delivery{Failure: c.failure, Deaths: c.deaths, Timestamp: published, Headers: amqp.Table{}}
		for _, seen := range c.handlerSaw {
			(&wire.Origin{Deaths: []wire.Death{wire.Death(seen)}}).AddTo(d.Headers)
		}
		assert.Equal(t, c.rejected, ops.Filter{Text: "rejected"}.Failed(d), name)
		assert.Equal(t, !c.rejected, ops.Filter{Except: "rejected"}.Failed(d), name)
		assert.Equal(t, c.failure == nil, ops.Filter{Except: "busy"}.Failed(d), name)
		assert.Equal(t, !c.at.IsZero(), ops.Filter{Until: died.Add(time.Hour)}.Failed(d), name)
		for _, at := range []time.Time{published, handled, died} {
			assert.Equal(t, at.Equal(c.at), ops.Filter{Since: at, Until: at.Add(time.Second)}.Failed(d), name)
		}
	}
}

func TestFilterFindsTheKeyOfAFailedMessageWithoutAFailure(t *testing.T) {
	t.Parallel()
	d := new(ladder.Delivery)
	d.Headers = amqp.Table{ladder.HeaderFailureKey: "acme"}
	assert.True(t, ops.Filter{Key: new("acme")}.Failed(d))
	assert.True(t, ops.Filter{Text: "acme"}.Failed(d))
	assert.False(t, ops.Filter{Key: new("globex")}.Failed(d))
}

func TestFilterSearchesTheTimerKey(t *testing.T) {
	t.Parallel()
	const key = "appointment-4711"
	for f, want := range map[ops.Filter]bool{{Text: key}: true, {Text: "4712"}: false, {Except: key}: false} {
		assert.Equal(t, want, f.Failed(&ladder.Delivery{TimerKey: key}), f)
		assert.Equal(t, want, f.Parked(ops.Parked{TimerKey: key}), f)
		assert.Equal(t, want, f.Delayed(ops.Delayed{TimerKey: key}), f)
	}
}
