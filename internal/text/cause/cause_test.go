package cause_test

import (
	"encoding/base32"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/text/cause"
)

func TestCause(t *testing.T) {
	t.Parallel()
	for reason, want := range map[string]string{
		"":         "",
		"no route": "no route",
		"POST https://shop7.example/orders/4711: 503 Service Unavailable (order 404)": "POST https://shop7.example/orders/…: 503 Service Unavailable (order …)",
		"status=429, after 1.5s":                        "status=429, after …",
		"no mailbox anna.meyer@example.com":             "no mailbox …@example.com",
		"invoice 550e8400-e29b-41d4-a716-446655440000.": "invoice ….",
		"dial tcp 10.0.0.7:443: i/o timeout":            "dial tcp …: i/o timeout",
		"https://bob:pw1@api2.example:8443/x/17":        "https://api2.example:8443/x/…",
		"https://[2001:db8::1]/h: 503":                  "https://[2001:db8::1]/h: 503",
		"see https://kunde-ü1.example":                  "see https://kunde-ü1.example",
		"to <jürgen+7@ex.com>: response 502":            "to <…@ex.com>: response 502",
		"smtp: 550 no mailbox 17":                       "smtp: 550 no mailbox …",
		`old; it waited for key "a \"b@c"; EOF`:         "old; it waited for key …; EOF",
		`old; it waited for key "cut`:                   `old; it waited for key "cut`,
		"a://":                                          "a://",
		"Größe 17 fehlt":                                "Größe … fehlt",
	} {
		assert.Equal(t, want, string(cause.Append(nil, reason, "")))
	}
}

func TestTheIDsOfARequestAreNoPartOfItsCause(t *testing.T) {
	t.Parallel()
	random := rand.NewChaCha8([32]byte{})
	randomBytes := func(n int) []byte {
		b := make([]byte, n)
		_, _ = random.Read(b)
		return b
	}
	for _, format := range []string{
		"https response error StatusCode: 403, RequestID: %s, HostID: %s, api error AccessDenied: Access Denied",
		"SlowDown: Please reduce your request rate.\n\tstatus code: 503, request id: %s, host id: %s",
		"Access Denied (Status Code: 403; Request ID: %s; Extended Request ID: %s; Proxy: null)",
		"<Error><Code>NoSuchKey</Code><RequestId>%s</RequestId><HostId>%s</HostId></Error>",
		`{"error":"denied","request_id":"%s","host_id":"%s"}`,
		"denied: x-request-id=%s host-id=%s",
	} {
		want := fmt.Sprintf(format, "…", "…")
		var common string
		for i := range 1000 {
			requestID := base32.StdEncoding.EncodeToString(randomBytes(10)) // some have no digit
			hostID := base64.StdEncoding.EncodeToString(randomBytes(56 + i%3))
			reason := fmt.Sprintf(format, requestID, hostID)
			general, words := cause.Of(reason, "")
			require.Equal(t, want, general, reason)
			require.Equal(t, []string{requestID, hostID}, words)
			common = cause.Common(general, common, reason)
		}
		assert.Equal(t, want, common)
	}
}

func TestTextsThatResembleAnIDStayInTheCause(t *testing.T) {
	t.Parallel()
	for _, reason := range []string{
		"invalid request ID: EMPTY",
		"get the request ID: ResourceNotFoundException",
		"get the request ID: PERMISSION_DENIED",
		"read the host ID: /var/lib/dbus/machine-id: permission denied",
		"get the request ID: KMSAccessDeniedException",
		"get the request ID: InvalidAccessKeyID",
		"request invalid: QWERTZASDFGHYXCV",
		"RequestIdentifierWasUsedTwiceInAPI",
		"missing: Settings/Payments/Provider/Cards/APIKey=",
	} {
		assert.Equal(t, reason, string(cause.Append(nil, reason, "")))
	}
}

func TestPatternsAndValues(t *testing.T) {
	t.Parallel()
	for reason, want := range map[string][3]string{
		"POST https://hooks.shop24.example/v1/in: 403 Forbidden (order 17)": {"POST https://…: 403 Forbidden (order …)", "hooks.shop24.example", "v1 17"},
		`Post "https://user:secret@a.example:8443/?id=7": EOF`:              {`Post "https://…": EOF`, "a.example:8443", "7"},
		"http://a.example redirects to http://b.example.":                   {"http://… redirects to http://….", "a.example b.example", ""},
		"dial tcp 10.0.0.7:443: refused":                                    {"dial tcp …: refused", "", "10.0.0.7:443"},
		"file:///tmp/a ://":                                                 {"file://… ://…", "", ""},
	} {
		general, words := cause.Of(reason, "")
		pattern, hosts := cause.WithoutHosts(general)
		assert.Equal(t, want, [3]string{pattern, strings.Join(hosts, " "), strings.Join(words, " ")}, reason)
	}
}

func FuzzCause(f *testing.F) {
	f.Add("POST https://user@hooks.shop24.example/v1: 403 Forbidden (order 17, a@b.example)", "order")
	f.Add("RequestID: QWERTZASDFGHYXCV, HostID: a+B/cdefGHIJklm0nop=", "")
	f.Fuzz(func(t *testing.T, reason, key string) {
		general, words := cause.Of(reason, key)
		assert.Equal(t, "before"+general, string(cause.Append([]byte("before"), reason, key)))
		for _, word := range words {
			assert.Contains(t, reason, word)
		}
		_, hosts := cause.WithoutHosts(general)
		for _, host := range hosts {
			assert.Contains(t, general, host)
		}
	})
}
