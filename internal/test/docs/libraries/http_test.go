package libraries

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-retryablehttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"
	"golang.org/x/oauth2/jwt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ladderhttp"
)

// This file tests ladderhttp.Do with the clients of go-retryablehttp and golang.org/x/oauth2.

// serve returns the URL of a server that keeps no connections, so that clients need no cleanup.
func serve(t *testing.T, handler http.HandlerFunc) string {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.SetKeepAlivesEnabled(false)
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}

func answer(status int, contentType, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

func do(t *testing.T, client *http.Client, method, url string) error {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader("payment"))
	require.NoError(t, err)
	response, err := ladderhttp.Do(client, request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func isUnavailable(err error) bool {
	_, unavailable := ladder.AsUnavailable(err)
	return unavailable
}

// retrying returns a client of go-retryablehttp that sends its requests with inner.
func retrying(inner *http.Client) *http.Client {
	client := retryablehttp.NewClient()
	client.HTTPClient = inner
	client.Logger = nil
	client.RetryMax = 1
	client.RetryWaitMax = time.Millisecond
	return client.StandardClient()
}

func TestLoginPageBehindARetryingClientAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther} {
		login := serve(t, answer(http.StatusOK, "text/html", "Log in"))
		api := serve(t, http.RedirectHandler(login+"/secret", status).ServeHTTP)
		client := retrying(new(http.Client))

		err := do(t, client, http.MethodPost, api)
		require.EqualError(t, err, fmt.Sprintf("ladder: %s answered %d %s", api, status, http.StatusText(status)))
		assert.False(t, isUnavailable(err))
		require.NoError(t, do(t, client, http.MethodGet, api))

		client.CheckRedirect = func(*http.Request, []*http.Request) error { return nil }
		require.NoError(t, do(t, client, http.MethodPost, api))
	}
}

// A 307 keeps the method, so Do can't tell that the client has followed it. The cookbook warns of that.
func TestRetryingClientFollowsA307(t *testing.T) {
	t.Parallel()
	login := serve(t, answer(http.StatusOK, "text/html", "Log in"))
	api := serve(t, http.RedirectHandler(login, http.StatusTemporaryRedirect).ServeHTTP)
	require.NoError(t, do(t, retrying(new(http.Client)), http.MethodPost, api))
}

// This is why the cookbook asks for a client that does not retry.
func TestRetryingClientTurnsA500IntoAnOutage(t *testing.T) {
	t.Parallel()
	api := serve(t, answer(http.StatusInternalServerError, "text/plain", ""))
	assert.False(t, isUnavailable(do(t, new(http.Client), http.MethodPost, api)))
	assert.True(t, isUnavailable(do(t, retrying(new(http.Client)), http.MethodPost, api)))
}

// tokenClients returns a client for each way in which oauth2 asks an issuer for a token.
func tokenClients(ctx context.Context, t *testing.T, issuer string) map[string]*http.Client {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	require.NoError(t, err)
	user := oauth2.Config{Endpoint: oauth2.Endpoint{TokenURL: issuer}}
	service := clientcredentials.Config{ClientID: "billing", ClientSecret: "secret", TokenURL: issuer}
	account := jwt.Config{PrivateKey: pem.EncodeToMemory(&pem.Block{Bytes: x509.MarshalPKCS1PrivateKey(key)}), TokenURL: issuer}
	return map[string]*http.Client{
		"refresh token":      user.Client(ctx, &oauth2.Token{RefreshToken: "secret"}),
		"client credentials": service.Client(ctx),
		"jwt":                account.Client(ctx),
	}
}

// requireNoToken checks the error of a client that gets no token, and returns the reason in it.
func requireNoToken(t *testing.T, client *http.Client) (reason string) {
	t.Helper()
	api := serve(t, func(http.ResponseWriter, *http.Request) { t.Error("the API was called") })
	err := do(t, client, http.MethodPost, api+"/secret")
	require.Error(t, err)
	assert.True(t, isUnavailable(err), err)
	assert.NotContains(t, err.Error(), "secret")
	reason, found := strings.CutPrefix(err.Error(), "ladder: no token for "+api+": ")
	require.True(t, found, err)
	return reason
}

func TestRefusedTokenShowsOnlyItsCodeOrStatus(t *testing.T) {
	t.Parallel()
	const json = "application/json"
	for want, issuer := range map[string]http.HandlerFunc{
		"invalid_grant":             answer(400, json, `{"error": "invalid_grant", "error_description": "secret was revoked"}`),
		"invalid_client":            answer(401, json, `{"error_description": "secret, no invalid_grant", "error": "invalid_client"}`),
		"temporarily_unavailable":   answer(503, json, "{\n  \"error\": \"temporarily_unavailable\"\n}"),
		"502 Bad Gateway":           answer(502, "text/html", "<p>could not pass on\nclient_secret=secret</p>"),
		"500 Internal Server Error": answer(500, "text/html", `<script>let texts = {"error": "secret"}</script>`),
		"403 Forbidden":             answer(403, json, `{"error": {"message": "secret"}}`),
	} {
		want = "the issuer answered " + want
		grouped, _ := cause.Of(want, "")
		assert.Equal(t, want, grouped, "the command and the page keep the reasons apart")
		for name, client := range tokenClients(t.Context(), t, serve(t, issuer)+"/secret") {
			assert.Equal(t, want, requireNoToken(t, client), name)
			assert.Equal(t, want, requireNoToken(t, retrying(client)), name)
		}
	}
}

func TestOddAnswerOfAnIssuerShowsNoSecret(t *testing.T) {
	t.Parallel()
	for _, issuer := range []http.HandlerFunc{
		answer(400, "application/json", `{"error": "secret is no longer valid"}`),
		answer(400, "text/plain", "error=secret+is+no+longer+valid"),
		answer(200, "text/html", "<p>secret</p>"),
		answer(200, "text/plain", "%secret"),
	} {
		for name, client := range tokenClients(t.Context(), t, serve(t, issuer)) {
			assert.NotEmpty(t, requireNoToken(t, client), name)
		}
	}
}

func TestIssuerWithoutAnAnswerIsNamed(t *testing.T) {
	t.Parallel()
	for want, handler := range map[string]http.HandlerFunc{
		"EOF": func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			panic(http.ErrAbortHandler)
		},
		"Client.Timeout exceeded": func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		},
	} {
		// As the cookbook says, the client in the context also limits the wait for the issuer.
		base := new(http.Client)
		if want != "EOF" {
			base.Timeout = 50 * time.Millisecond
		}
		issuer := serve(t, handler)
		for name, client := range tokenClients(context.WithValue(t.Context(), oauth2.HTTPClient, base), t, issuer+"/secret") {
			reason := requireNoToken(t, client)
			assert.Contains(t, reason, issuer, name)
			assert.Contains(t, reason, want, name)
		}
	}
}

func TestBrokenURLOfAnIssuerIsNoMessagesFault(t *testing.T) {
	t.Parallel()
	for name, client := range tokenClients(t.Context(), t, "") {
		assert.Contains(t, requireNoToken(t, client), "unsupported protocol scheme", name)
	}
}

func TestNumberInAnErrorIsNoStatus(t *testing.T) {
	t.Parallel()
	issuer := serve(t, answer(200, "application/json", `{"access_token": "secret", "expires_in": 300.5}`))
	assert.Contains(t, requireNoToken(t, tokenClients(t.Context(), t, issuer)["jwt"]), "cannot unmarshal number")
}

func TestExpiredToken(t *testing.T) {
	t.Parallel()
	expired := &oauth2.Token{AccessToken: "secret", Expiry: time.Unix(1, 0)}
	client := new(oauth2.Config).Client(t.Context(), expired)
	assert.Equal(t, "token expired and refresh token is not set", requireNoToken(t, client))
}

func TestHandlerStillFindsTheErrorOfOAuth2(t *testing.T) {
	t.Parallel()
	issuer := serve(t, answer(400, "application/json", `{"error": "invalid_grant"}`))
	client := tokenClients(t.Context(), t, issuer)["refresh token"]
	var refusal *oauth2.RetrieveError
	require.ErrorAs(t, do(t, client, http.MethodPost, issuer), &refusal)
	assert.Equal(t, "invalid_grant", refusal.ErrorCode)
}

// A nested transport returns the errors of a client of its own as they are.
type nested struct{ http.Client }

func (n *nested) RoundTrip(request *http.Request) (*http.Response, error) { return n.Do(request) }

func TestTokenIsNotBlamedForTheAPI(t *testing.T) {
	t.Parallel()
	api := serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	issuer := serve(t, answer(200, "application/json", `{"access_token": "secret"}`))
	for _, base := range []*http.Client{new(http.Client), retrying(new(http.Client)), {Transport: new(nested)}} {
		for name, client := range tokenClients(context.WithValue(t.Context(), oauth2.HTTPClient, base), t, issuer) {
			assert.ErrorContains(t, do(t, client, http.MethodPost, api), "ladder: no answer from "+api, name)
		}
	}
}
