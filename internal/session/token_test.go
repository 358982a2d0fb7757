package session

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const tokenLife = 5 * time.Minute

func tokenWith(claims string) string {
	return "header." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".signature"
}

func issuedAt(at time.Time) string {
	return tokenWith(fmt.Sprintf(`{"iat":%d,"exp":%d}`, at.Unix(), at.Add(tokenLife).Unix()))
}

func freshToken(context.Context) (string, error) { return issuedAt(time.Now()), nil }

// A tokenBroker is a scripted broker that hangs up when the connection's token expires.
type tokenBroker struct {
	skew   time.Duration // how far the clock of the broker and the issuer is ahead
	answer func() []byte // replaces the answer to a renewal

	fetches, renewals, closes atomic.Int64

	mu  sync.Mutex
	log bytes.Buffer
}

func (b *tokenBroker) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.log.Write(line)
}

func (b *tokenBroker) logged() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.log.String()
}

func (b *tokenBroker) serve(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	_, _ = io.CopyN(io.Discard, conn, 8)
	_, _ = conn.Write(methodOf(0, 10, 10, []byte("\x00\x09\x00\x00\x00\x00\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US")...))
	for start := make([]byte, frameHeaderSize); ; {
		if _, err := io.ReadFull(conn, start); err != nil {
			return
		}
		method := make([]byte, binary.BigEndian.Uint32(start[3:])+1)
		_, _ = io.ReadFull(conn, method)
		_, rest, _ := strings.Cut(string(method), "header")
		if given, ok := parseToken(rest); ok {
			_ = conn.SetReadDeadline(given.expires.Add(-b.skew))
		}
		switch method[3] {
		case 11: // start-ok
			_, _ = conn.Write(methodOf(0, 10, 30, 1, 0, 0, 2, 0, 0, 0, 0))
		case 40: // open
			_, _ = conn.Write(methodOf(0, 10, 41, 0))
		case 50: // close
			b.closes.Add(1)
			_, _ = conn.Write(methodOf(0, 10, 51))
		case 70: // update-secret
			b.renewals.Add(1)
			if b.answer == nil {
				_, _ = conn.Write(methodOf(0, 10, 71))
			} else {
				go func() { _, _ = conn.Write(b.answer()) }()
			}
		}
	}
}

// connect logs in with a password, and takes all further passwords from source.
func (b *tokenBroker) connect(t *testing.T, password string, source func(context.Context) (string, error)) *Session {
	t.Helper()
	return b.connectURL(t, "amqp://localhost", func(ctx context.Context) (_ []amqp.Authentication, err error) {
		auth := &amqp.PlainAuth{Password: password}
		if b.fetches.Add(1) > 1 {
			auth.Password, err = source(ctx)
		}
		return []amqp.Authentication{&amqp.ExternalAuth{}, auth}, err
	})
}

func (b *tokenBroker) connectURL(t *testing.T, url string, sasl func(context.Context) ([]amqp.Authentication, error)) *Session {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel() // renewals outlive the context of the dial
	s, err := connect(ctx, Config{
		URLs: []string{url + "?heartbeat=0"}, SASL: sasl, DialTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go b.serve(server)
			return client, nil
		},
	}, "", 1, slog.New(slog.NewTextHandler(b, nil)), Events{})
	require.NoError(t, err)
	t.Cleanup(func() {
		s.Drop(errClosedLocally) // synctest fails the test if a goroutine remains
		assert.NotContains(t, b.logged(), "signature")
	})
	return s
}

func TestTokenIsRenewedWhateverTheClockSays(t *testing.T) {
	t.Parallel()
	for skew, renewals := range map[time.Duration]int{0: 24, time.Minute: 24, time.Hour: 24, -time.Minute: 40, -time.Hour: 120} {
		t.Run(skew.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := &tokenBroker{skew: skew}
				s := b.connect(t, issuedAt(time.Now().Add(skew)), func(context.Context) (string, error) { return issuedAt(time.Now().Add(skew)), nil })
				time.Sleep(time.Hour + time.Second)
				assert.False(t, s.Closed())
				assert.EqualValues(t, renewals, b.renewals.Load())
				assert.EqualValues(t, 1+renewals, b.fetches.Load())
				assert.Empty(t, b.logged())
			})
		})
	}
}

func TestTokenFromACacheIsRenewedInItsLastSeconds(t *testing.T) {
	t.Parallel()
	for _, skew := range []time.Duration{0, 2 * time.Minute, -time.Minute, -time.Hour} {
		for _, age := range []time.Duration{0, tokenLife / 2, tokenLife - 11*time.Second} {
			t.Run(fmt.Sprint(skew, " ", age), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					b, cached := &tokenBroker{skew: skew}, time.Now().Add(-age)
					s := b.connect(t, issuedAt(cached.Add(skew)), func(context.Context) (string, error) {
						if time.Since(cached) > tokenLife-10*time.Second {
							cached = time.Now()
						}
						return issuedAt(cached.Add(skew)), nil
					})
					time.Sleep(time.Hour)
					assert.False(t, s.Closed())
					assert.InDelta(t, 12, b.renewals.Load(), 1)
					assert.Less(t, b.fetches.Load(), int64(1800))
					assert.Empty(t, b.logged())
				})
			})
		}
	}
}

func TestTokenSourceFailsUntilShortlyBeforeTheExpiry(t *testing.T) {
	t.Parallel()
	for text, fail := range map[string]func(*testing.T) (string, error){
		"issuer is down":    func(*testing.T) (string, error) { return "", errors.New("issuer is down") },
		"panic: a bug":      func(*testing.T) (string, error) { panic("a bug") },
		"deadline exceeded": func(t *testing.T) (string, error) { t.Helper(); <-t.Context().Done(); return "", nil },
		"no token":          func(*testing.T) (string, error) { return "signature", nil },
		"later expiry":      func(*testing.T) (string, error) { return issuedAt(time.Now().Add(-time.Hour)), nil },
	} {
		t.Run(text, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b, began := new(tokenBroker), time.Now()
				s := b.connect(t, issuedAt(began), func(ctx context.Context) (string, error) {
					if time.Since(began) < tokenLife-15*time.Second {
						return fail(t)
					}
					return freshToken(ctx)
				})
				time.Sleep(tokenLife + time.Minute)
				assert.False(t, s.Closed())
				assert.EqualValues(t, 1, b.renewals.Load())
				assert.Less(t, b.fetches.Load(), int64(30))
				assert.Contains(t, b.logged(), text)
				assert.LessOrEqual(t, strings.Count(b.logged(), "\n"), 3)
			})
		})
	}
}

func TestOnlyTokensFromSASLAreRenewed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := new(tokenBroker)
		b.connect(t, "an.ordinary.password", freshToken)
		url := "amqp://:" + issuedAt(time.Now()) + "@localhost"
		b.connectURL(t, url, nil)
		b.connectURL(t, url, func(context.Context) ([]amqp.Authentication, error) { return nil, nil })
		time.Sleep(time.Hour)
		assert.EqualValues(t, 1, b.fetches.Load())
		assert.Zero(t, b.renewals.Load())
		assert.Empty(t, b.logged())
	})
}

func TestRefusedTokenIsLogged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &tokenBroker{answer: func() []byte { return methodOf(0, 10, 50, []byte("\x02\x12\x07refused\x00\x0a\x00\x46")...) }}
		require.ErrorContains(t, b.connect(t, issuedAt(time.Now()), freshToken).Err(), "refused")
		synctest.Wait()
		assert.Regexp(t, "renewing the token failed.*refused", b.logged())
	})
}

func TestCloseDuringATokenRenewal(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fetch, answer, want time.Duration
		closes              int64
	}{
		"hanging source": {fetch: time.Hour, closes: 1},
		"slow broker":    {answer: 3 * time.Second, want: 2 * time.Second, closes: 1},
		"silent broker":  {answer: time.Hour, want: closeTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := &tokenBroker{answer: func() []byte { time.Sleep(c.answer); return methodOf(0, 10, 71) }}
				s := b.connect(t, issuedAt(time.Now()), func(ctx context.Context) (string, error) { time.Sleep(c.fetch); return freshToken(ctx) })
				time.Sleep(tokenLife/2 + time.Second)
				began := time.Now()
				require.NoError(t, s.Close(t.Context()))
				assert.Equal(t, c.want, time.Since(began))
				time.Sleep(2 * time.Hour)
				assert.Equal(t, c.closes, b.closes.Load())
				assert.EqualValues(t, 2, b.fetches.Load())
				assert.Empty(t, b.logged())
			})
		})
	}
}

// tokenLifetimes has claims with their lifetime in seconds at the start of the virtual clock, which
// is 946684800. Zero means that the password is no token.
var tokenLifetimes = map[string]int{
	`{"exp":946684860}`: 60, `{"exp":946684860.75}`: 60, `{"exp":9.4668486e8}`: 60, `{"iat":10.5,"exp":100}`: 90,
	`{"iat":"today","exp":946684860}`: 60, `{"iat":946684800000,"exp":946684860}`: 60,
	`{}`: 0, `{"exp":"946684860"}`: 0, `{"exp":-1}`: 0, `{"exp":1e300}`: 0, `{"exp":946684860`: 0, `null`: 0,
}

func TestParseToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for claims, seconds := range tokenLifetimes {
			for _, password := range []string{tokenWith(claims), "padded." + base64.URLEncoding.EncodeToString([]byte(claims)) + "."} {
				got, ok := parseToken(password)
				assert.Equal(t, seconds > 0, ok, claims)
				assert.Equal(t, time.Duration(seconds)*time.Second, got.lifetime, claims)
			}
		}
	})
}

func FuzzParseToken(f *testing.F) {
	for claims := range tokenLifetimes {
		f.Add(claims)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, password := range []string{text, tokenWith(text)} {
			if got, ok := parseToken(password); ok {
				left := time.Until(got.expires)
				require.Positive(t, got.expires.Unix())
				require.LessOrEqual(t, got.untilRenewal(), min(left, got.lifetime))
			}
		}
	})
}
