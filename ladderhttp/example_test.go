package ladderhttp_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderhttp"
)

// This API answers 422 to a message that it will never accept, so the handler gives up at once.
func ExampleDo() {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "unknown currency", http.StatusUnprocessableEntity)
	}))
	defer api.Close()

	// This client notices a dead HTTP/2 connection, and keeps an idle connection for each of a
	// consumer's ten handlers.
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 10 * time.Second}).DialContext,
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: 10 * time.Second},
		MaxIdleConnsPerHost: 10,
		IdleConnTimeout:     time.Minute,
		TLSHandshakeTimeout: 10 * time.Second,
		Proxy:               http.ProxyFromEnvironment,
	}
	client := &http.Client{Transport: transport, Timeout: 10 * time.Second}

	handle := func(ctx context.Context, d *ladder.Delivery) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, api.URL, bytes.NewReader(d.Body))
		if err != nil {
			return err
		}
		response, err := ladderhttp.Do(client, request)
		var answer *ladderhttp.StatusError
		if errors.As(err, &answer) && answer.StatusCode == http.StatusUnprocessableEntity {
			fmt.Printf("rejected: %s", answer.Body)
			return ladder.Permanent(err)
		}
		if err != nil {
			return err
		}
		_ = response.Body.Close()
		return nil
	}

	_ = handle(context.Background(), &ladder.Delivery{})
	// Output: rejected: unknown currency
}
