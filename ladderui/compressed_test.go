package ladderui_test

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestCompressedBodies(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 2, func(i int, m *amqp.Publishing) {
		m.Body = fixture.Gzip(t, fmt.Sprintf(`{"to": "customer-%d"}`, i))
		m.ContentEncoding = []string{"gzip", "br"}[i]
	})
	_, text := s.ask(http.MethodGet, "messages?queue=mailer.failed&except=customer-1", nil)
	assert.Contains(t, text, "1 message could not be searched")
	assert.Contains(t, text, "customer-0")
	keys := found(text, `name="id" value="([^"]+)"`)
	require.Len(t, keys, 1)

	_, text = s.ask(http.MethodPost, "message?queue=mailer.failed&id="+keys[0], url.Values{"body": {`{"to": "corrected"}`}})
	require.Contains(t, text, "was corrected")
	unpacked, err := gzip.NewReader(strings.NewReader(fixture.Receive(t, s.arrived)))
	require.NoError(t, err)
	body, err := io.ReadAll(unpacked)
	require.NoError(t, err)
	assert.JSONEq(t, `{"to": "corrected"}`, string(body))
}

func TestBodyWithAByteOrderMarkCanBeCorrected(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1, func(_ int, m *amqp.Publishing) {
		m.ContentType = "application/json"
		m.Body = []byte("\ufeff" + `{"to": "nobody"}`)
	})
	_, text := s.ask(http.MethodGet, "messages?queue=mailer.failed", nil)
	assert.NotContains(t, text, "\ufeff")
	path := "message?queue=mailer.failed&id=" + found(text, `name="id" value="([^"]+)"`)[0]
	_, text = s.ask(http.MethodGet, path, nil)
	assert.Regexp(t, `<textarea [^>]*>\n\{`, text)

	_, text = s.ask(http.MethodPost, path, url.Values{"body": {`{"to": "corrected"}`}})
	require.Contains(t, text, "was corrected")
	s.arrives(`{"to": "corrected"}`)
}
