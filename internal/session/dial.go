package session

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	neturl "net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/redact"
	"github.com/rabbitladder/ladder/internal/safe"
)

// Config configures a session. The fields that are pointers or functions are optional.
type Config struct {
	// URLs are AMQP URLs of one broker or of the nodes of a cluster.
	URLs []string
	// TLS is used for amqps URLs. If it is nil, the URL's query parameters configure TLS.
	TLS *tls.Config
	// SASL returns the login mechanisms for each dial, and for each renewal of a token. If SASL is
	// nil, the URL supplies them.
	SASL func(context.Context) ([]amqp.Authentication, error)
	// Name is the connection's name, as the management UI shows it.
	Name string
	// Heartbeat is the interval that is proposed to the broker.
	Heartbeat time.Duration
	// DialTimeout limits each attempt to connect to a URL, including the handshakes.
	DialTimeout time.Duration
	// WriteTimeout limits each write to the socket.
	WriteTimeout time.Duration
	// SetupTimeout limits how long opening a channel or running a [Setup] may take.
	SetupTimeout time.Duration
	// ResetsSocket makes the kernel discard its unsent bytes when the session ends without
	// [Session.Close], also if the process dies. Otherwise it could send them minutes later.
	ResetsSocket bool
	// AfterSetUp is called whenever a Setup has succeeded and left nothing out. It must not block.
	AfterSetUp func(*Session, Setup)
	// Declared is the result of [Session.Declared]. Several sessions can share the set.
	Declared *sync.Map
	// KnownLadders stores the results of [Session.KnownBindings]. Several sessions can share it.
	KnownLadders *KnownLadders
	// Quota, if not nil, limits the channels of publishers. Several sessions can share a Quota.
	Quota *Quota
	// Unresponsive has the URLs whose nodes have recently failed to answer, and which are therefore
	// tried last. Several sessions can share the set.
	Unresponsive *ExpiringSet
	// MayHold lets tests replace the version check in [Session.MayHold].
	MayHold MayHoldFunc
	// Dial opens the socket; nil means a [net.Dialer]. Only tests set it.
	Dial DialFunc
}

// A DialFunc opens a socket, as [net.Dialer.DialContext] does.
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// CheckURL returns an error if the URL is malformed, names two virtual hosts, or has the
// unencrypted scheme amqp although TLS is configured. The error does not quote the URL, because any
// part of a malformed URL may be the password.
func CheckURL(url string, withTLS bool) error {
	if url == "" {
		return errors.New("is empty: it must be an AMQP URL, such as amqp://user:password@host:5672/vhost")
	}
	if redact.IsList(url) {
		return errors.New("has several URLs in one string: URLs takes a list with one URL in each item, and the command takes commas between them")
	}
	if err := checkHeartbeats(url); err != nil {
		return err
	}
	uri, err := amqp.ParseURI(url)
	if err != nil || redact.Mangled(url) || strings.Contains(url, "#") {
		if err := redact.CheckEnds(url); err != nil {
			return fmt.Errorf("is not an AMQP URL, because it %w", err)
		}
		return errors.New("is not an AMQP URL (amqp://user:password@host:port/vhost, reserved characters percent-encoded); it is not quoted here because it may contain a password")
	}
	if uri.Scheme == "amqp" {
		if withTLS {
			return errors.New("begins with amqp, which is plain text, but certificates are configured: use amqps, or name the certificates only in amqps URLs (?cacertfile=ca.pem)")
		}
		if err := checkPlainText(url); err != nil {
			return err
		}
	}
	return CheckVHostParameter(url, uri.Vhost)
}

// Redact returns the URL without user and password, for errors and logs.
func Redact(url string) string {
	uri, err := amqp.ParseURI(url)
	if err != nil {
		return "(malformed URL)"
	}
	if redact.Ambiguous(url) {
		return redact.Address
	}
	return fmt.Sprintf("%s://%s/%s", uri.Scheme, net.JoinHostPort(uri.Host, strconv.Itoa(uri.Port)), neturl.PathEscape(uri.Vhost))
}

// LogAttributes returns the attributes of a log line about the session: the connection's name, the
// given attributes, the host and the virtual host.
func (s *Session) LogAttributes(attributes ...any) []any {
	attributes = append([]any{"connection", s.config.Name}, attributes...)
	if redact.Ambiguous(s.url) {
		return append(attributes, "host", redact.Address)
	}
	uri, _ := amqp.ParseURI(s.url) // it has been dialed
	return append(attributes, "host", net.JoinHostPort(uri.Host, strconv.Itoa(uri.Port)), "vhost", uri.Vhost)
}

// Open connects to one of the URLs, and opens Session.Channel. The session ends when that channel
// closes. The caller must close the session.
func Open(ctx context.Context, config Config, logger *slog.Logger) (*Session, error) {
	s, err := connect(ctx, config, "", 1, logger, Events{})
	if err == nil {
		opening, cancel := context.WithTimeout(ctx, config.SetupTimeout)
		defer cancel()
		var closed <-chan *amqp.Error
		err = s.Call(opening, func() (err error) {
			s.Channel, closed, err = s.OpenChannel()
			return err
		})
		if err == nil {
			go func() { s.Drop(closeReason(<-closed)) }()
			go s.deliveries.watchCancellations(s.Channel.NotifyCancel(make(chan string, 1)))
			return s, nil
		}
		s.Drop(err)
		err = Explain(fmt.Errorf("%s: %w", Redact(s.url), s.ExplainTimeout(err)))
	}
	if !Refused(err) {
		err = NotConnected(err)
	}
	return nil, err
}

// connect dials the URLs in random order, except that failedURL and then the unresponsive ones come
// last. It returns the first session that succeeds, or the errors of all URLs.
func connect(ctx context.Context, config Config, failedURL string, generation uint64, logger *slog.Logger, events Events) (*Session, error) {
	config.Unresponsive = cmp.Or(config.Unresponsive, new(ExpiringSet))
	urls := slices.Clone(config.URLs)
	rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	rank := map[string]int{failedURL: 1}
	for _, url := range urls {
		if config.Unresponsive.Has(url) {
			rank[url] += 2
		}
	}
	slices.SortStableFunc(urls, func(a, b string) int { return rank[a] - rank[b] })
	var errs []error
	for _, url := range urls {
		s, err := dialURL(ctx, config, url)
		for try := 1; try < maxLoginAttempts && errors.Is(err, errClosedDuringLogin) && Backoff.Wait(ctx, try); try++ {
			s, err = dialURL(ctx, config, url)
		}
		if errors.Is(err, errClosedDuringLogin) && ctx.Err() == nil {
			err = fmt.Errorf("%w: %w", amqp.ErrCredentials, err)
		}
		if err == nil {
			return s.start(ctx, generation, logger, events), nil
		}
		if errors.Is(err, context.DeadlineExceeded) {
			config.Unresponsive.Add(unresponsiveTTL, url)
		}
		if redact.Ambiguous(url) {
			err = redact.Error(err, amqp.ErrCredentials)
		}
		errs = append(errs, fmt.Errorf("%s: %w", Redact(url), err))
		if ctx.Err() != nil {
			break
		}
	}
	return nil, Explain(&dialError{errs})
}

type dialError struct{ errs []error }

func (e *dialError) Error() string   { return errors.Join(e.errs...).Error() }
func (e *dialError) Unwrap() []error { return e.errs }

// dialURL returns a session that is not started yet.
func dialURL(ctx context.Context, config Config, url string) (*Session, error) {
	ctx, cancel := context.WithTimeout(ctx, config.DialTimeout)
	defer cancel()
	uri, err := amqp.ParseURI(url)
	if err != nil {
		return nil, err
	}
	secure, err := tlsFor(uri, config.TLS)
	if err != nil {
		return nil, err
	}
	open := config.Dial
	if open == nil {
		open = new(net.Dialer).DialContext
	}
	var (
		socket       *transport
		frames       *headerFilter
		stopWatching = func() bool { return true }
	)
	// Nothing is reused between dials, because amqp091-go modifies its arguments.
	properties := amqp.NewConnectionProperties()
	properties.SetClientConnectionName(config.Name)
	amqpConfig := amqp.Config{
		Heartbeat:  config.Heartbeat,
		Properties: properties,
		Dial: func(network, _ string) (net.Conn, error) {
			conn, err := open(ctx, network, net.JoinHostPort(uri.Host, strconv.Itoa(uri.Port)))
			if err != nil {
				return nil, err
			}
			// The TLS and AMQP handshakes must stop when ctx ends, and amqp091-go takes no context.
			stopWatching = context.AfterFunc(ctx, func() { _ = conn.Close() })
			socket = newTransport(conn, config.WriteTimeout)
			socket.resetAtClose(config.ResetsSocket)
			if secure == nil {
				frames = newHeaderFilter(socket)
				return frames, nil
			}
			client := tls.Client(socket, secure)
			frames = newHeaderFilter(safeTLSConn{client})
			return frames, callUser(ctx, func() error { return client.HandshakeContext(ctx) })
		},
	}
	if amqpConfig.SASL, err = authMechanisms(ctx, config, url, properties); err != nil {
		return nil, fmt.Errorf("credentials: %w", err)
	}
	// Always pass the scheme amqp. The Dial function above chooses the port and sets up TLS. With
	// the scheme amqps, amqp091-go would add a second layer of TLS.
	plainURL := "amqp" + url[len(uri.Scheme):]
	var conn *amqp.Connection
	err = safe.Call(func() (err error) { // the login calls the methods of the user's mechanisms
		conn, err = amqp.DialConfig(plainURL, amqpConfig)
		return err
	})
	if !stopWatching() && err == nil {
		err = context.DeadlineExceeded // ctx has ended, so the AfterFunc above closes the socket
	}
	if err != nil {
		if socket != nil {
			_ = socket.Close() // ends amqp091-go's reader
		}
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%w (%s)", ctx.Err(), describeInterruption(err))
		}
		return nil, loginError(conn, err)
	}
	if err := checkChannelMax(int(conn.Config.ChannelMax)); err != nil {
		_ = conn.CloseDeadline(time.Now().Add(config.WriteTimeout))
		return nil, err
	}
	frames.frameSize.Store(int64(conn.Config.FrameSize))
	return &Session{conn: conn, socket: socket, frames: frames, url: url, config: config}, nil
}

// callUser runs code that calls a function of the user, such as a callback of a tls.Config. A panic
// becomes an error. callUser returns when ctx ends, even if the function hangs.
func callUser(ctx context.Context, call func() error) error {
	return await.Call(ctx, func() error { return safe.Call(call) })
}

// A safeTLSConn returns a panic as the error of a read. A tls.Conn calls the user's functions after
// the handshake too, for a session ticket or a renegotiation.
type safeTLSConn struct{ net.Conn }

func (c safeTLSConn) Read(b []byte) (n int, err error) {
	err = safe.Call(func() (err error) {
		n, err = c.Conn.Read(b)
		return err
	})
	return n, err
}

// tlsFor returns the TLS configuration for a URL by the same rules as amqp091-go, or nil if the
// scheme is not amqps. This package sets up TLS itself, because the header filter must see
// decrypted frames before amqp091-go does.
func tlsFor(uri amqp.URI, given *tls.Config) (config *tls.Config, err error) {
	if uri.Scheme != "amqps" {
		return nil, nil //nolint:nilnil // plain text
	}
	if config = given.Clone(); config == nil {
		if config, err = tlsFromParameters(uri); err != nil {
			return nil, fmt.Errorf("create TLS config from URI: %w", err)
		}
	}
	config.ServerName = cmp.Or(config.ServerName, uri.Host)
	return config, nil
}

// tlsFromParameters loads the certificate files given in a URL's query parameters. It runs for each
// dial, so renewed certificates take effect.
func tlsFromParameters(uri amqp.URI) (*tls.Config, error) {
	config := &tls.Config{ServerName: uri.ServerName, MinVersion: tls.VersionTLS12}
	if uri.CACertFile != "" {
		authorities, err := os.ReadFile(uri.CACertFile)
		if err != nil {
			return nil, fmt.Errorf("read CA certificate: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM(authorities)
	}
	if uri.CertFile != "" && uri.KeyFile != "" {
		certificate, err := tls.LoadX509KeyPair(uri.CertFile, uri.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("load client certificate: %w", err)
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

// authFailureCapability is the client capability that asks the broker to explain a refused login.
// By default, the broker just closes the connection, which looks like a network failure. RabbitMQ
// and LavinMQ support the capability, but amqp091-go does not ask for it.
const authFailureCapability = "authentication_failure_close"

// An authWithReason is a SASL mechanism that asks the broker to explain a refused login.
type authWithReason struct {
	amqp.Authentication
	properties amqp.Table // the client properties, which amqp091-go sends with the response
}

// Response adds authFailureCapability to the client properties. This works because amqp091-go calls
// Response between setting its own capabilities and sending them.
func (l authWithReason) Response() string {
	if capabilities, ok := l.properties["capabilities"].(amqp.Table); ok {
		capabilities[authFailureCapability] = true
	}
	return l.Authentication.Response()
}

func authMechanisms(ctx context.Context, config Config, url string, properties amqp.Table) ([]amqp.Authentication, error) {
	var given []amqp.Authentication
	var err error
	if config.SASL != nil {
		given, err = callSASL(ctx, config)
	}
	if given == nil && err == nil {
		given, err = urlAuthMechanisms(url)
	}
	all := make([]amqp.Authentication, len(given))
	for i, mechanism := range given {
		all[i] = authWithReason{mechanism, properties}
	}
	return all, err
}

// callSASL returns when ctx ends, even if Config.SASL does not, because the usual sources of tokens
// take no context.
func callSASL(ctx context.Context, config Config) ([]amqp.Authentication, error) {
	var mechanisms []amqp.Authentication
	call := func() (err error) {
		mechanisms, err = config.SASL(ctx)
		return err
	}
	if err := callUser(ctx, call); err != nil {
		return nil, fmt.Errorf("Connection.SASL: %w", err)
	}
	return mechanisms, nil
}

func urlAuthMechanisms(url string) ([]amqp.Authentication, error) {
	uri, err := amqp.ParseURI(url)
	if err != nil {
		return nil, err
	}
	if uri.AuthMechanism == nil {
		return []amqp.Authentication{uri.PlainAuth()}, nil
	}
	var all []amqp.Authentication
	for _, name := range uri.AuthMechanism {
		switch strings.ToUpper(name) {
		case "PLAIN":
			all = append(all, uri.PlainAuth())
		case "AMQPLAIN":
			all = append(all, uri.AMQPlainAuth())
		case "EXTERNAL":
			all = append(all, &amqp.ExternalAuth{})
		default:
			return nil, fmt.Errorf("auth_mechanism %q: must be PLAIN, AMQPLAIN or EXTERNAL", name)
		}
	}
	return all, nil
}

// credentials returns the user and password of the first mechanism that reveals them, if any.
// amqp091-go erases a connection's password after the login, but not inside an authWithReason.
func credentials(mechanisms []amqp.Authentication) (user, password string) {
	for _, mechanism := range mechanisms {
		if l, ok := mechanism.(authWithReason); ok {
			mechanism = l.Authentication
		}
		switch auth := mechanism.(type) {
		case *amqp.PlainAuth:
			return auth.Username, auth.Password
		case *amqp.AMQPlainAuth:
			return auth.Username, auth.Password
		}
	}
	return "", ""
}

// errClosedDuringLogin means that a broker without authFailureCapability closed the connection
// during the login. The cause can be the credentials or the network. After maxLoginAttempts such
// failures in a row, the credentials count as refused.
var errClosedDuringLogin = errors.New("connection closed during login without a reason")

const maxLoginAttempts = 4

// loginError returns the real reason why amqp091-go could not open a connection. amqp091-go blames
// the credentials or the virtual host even if the connection was merely lost during the handshake.
// conn is nil if the broker was not reached.
func loginError(conn *amqp.Connection, err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	switch {
	case ok && refused.Server && refused.Code == amqp.AccessRefused:
		return fmt.Errorf("%w: %w", amqp.ErrCredentials, err)
	case errors.Is(err, amqp.ErrCredentials):
		capabilities, _ := conn.Properties["capabilities"].(amqp.Table)
		if explains, _ := capabilities[authFailureCapability].(bool); !explains {
			return errClosedDuringLogin
		}
		return errors.New("connection lost during login")
	case errors.Is(err, amqp.ErrVhost):
		// The connection was merely lost: a broker that refuses a virtual host sends its own error.
		return errors.New("connection lost while opening the virtual host")
	case ok && vhostDownPattern.MatchString(refused.Reason):
		brokerVersion, _ := conn.Properties["version"].(string)
		return explainVHostDown(brokerVersion, err)
	}
	return err
}

// describeInterruption says how far a dial had come when its context ended. amqp091-go reports an
// interrupted handshake as refused access, or as a faulty frame.
func describeInterruption(err error) string {
	reported, ok := errors.AsType[*amqp.Error](err)
	switch {
	case !ok || reported.Server:
		return err.Error()
	case errors.Is(err, amqp.ErrCredentials):
		return "the broker has not answered the login"
	case errors.Is(err, amqp.ErrVhost):
		return "the broker has not opened the virtual host"
	}
	return "the broker has not answered"
}
