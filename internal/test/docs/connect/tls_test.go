package connect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func setCertificates(rabbit *ladder.Connection, caPEM, certPEM, keyPEM []byte) error {
	// docs: begin
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(caPEM) {
		return errors.New("the authority's certificate is not valid PEM")
	}
	certificate, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return err
	}
	rabbit.TLS = &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{certificate}}
	// docs: end
	return nil
}

func setPasswordFile(rabbit *ladder.Connection, passwordFile string) {
	// docs: begin
	rabbit.SASL = func(context.Context) ([]amqp.Authentication, error) {
		password, err := os.ReadFile(passwordFile)
		if err != nil {
			return nil, err
		}
		login := &amqp.PlainAuth{Username: "shop", Password: strings.TrimSpace(string(password))}
		return []amqp.Authentication{login}, nil
	}
	// docs: end
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return text
}

// switchToTLS replaces a private broker's AMQP listener with one that demands TLS and a client
// certificate. It keeps the port, because a container can't publish another one.
func switchToTLS(t *testing.T, broker *brokertest.Broker, ca *brokertest.Authority) {
	t.Helper()
	_, err := broker.Shell(fixture.Unhurried(t), "rabbitmq-plugins enable rabbitmq_auth_mechanism_ssl")
	require.NoError(t, err)
	ca.Issue("localhost")
	require.NoError(t, broker.Eval(testwait.Context(t), fmt.Sprintf(`
		DER = fun(PEM) -> [{_, Bytes, _}] = public_key:pem_decode(PEM), Bytes end,
		Options = [{cacerts, [DER(<<%q>>)]}, {cert, DER(<<%q>>)}, {key, {'PrivateKeyInfo', DER(<<%q>>)}},
			{verify, verify_peer}, {fail_if_no_peer_cert, true}],
		application:set_env(rabbit, ssl_options, Options),
		application:set_env(rabbit, auth_mechanisms, ['PLAIN', 'EXTERNAL']),
		application:set_env(rabbit, ssl_cert_login_from, common_name),
		{ok, [Listener]} = application:get_env(rabbit, tcp_listeners),
		ok = rabbit_networking:stop_tcp_listener(Listener),
		ok = rabbit_networking:start_ssl_listener(Listener, Options, 1).`,
		read(t, ca.File("ca.pem")), read(t, ca.File("localhost.pem")), read(t, ca.File("localhost.key")))))
}

func TestFaultConnectWithTLS(t *testing.T) { //nolint:tparallel // the cases change the user's credentials
	t.Parallel()
	broker := brokertest.Private(t)
	require.NoError(t, broker.AddUser(t.Context(), "shop", "password", "/", ".*", ".*", ".*"))
	ca := brokertest.NewAuthority(t)
	ca.Issue("shop")
	switchToTLS(t, broker, ca)
	_, port, err := net.SplitHostPort(hostOf(t, broker))
	require.NoError(t, err)
	documented := regexp.MustCompile(`amqps://\S+`).Find(read(t, "../../../../docs/connect.md"))
	address := strings.NewReplacer("rabbit:5671", "localhost:"+port, "/tls", url.QueryEscape(ca.File(""))).Replace(string(documented))
	withoutLogin := strings.Replace(address, "shop:password@", "nobody:wrong@", 1)

	t.Run("files in the URL", func(t *testing.T) {
		require.NoError(t, roundTrip(t, connectionTo(address)))
	})
	t.Run("server name", func(t *testing.T) {
		tunnel := strings.Replace(address, "localhost", "127.0.0.1", 1)
		require.NoError(t, roundTrip(t, connectionTo(tunnel+"&server_name_indication=localhost")))
	})
	t.Run("login by certificate", func(t *testing.T) {
		require.NoError(t, roundTrip(t, connectionTo(withoutLogin+"&auth_mechanism=external")))
	})
	t.Run("TLS replaces the settings of the URL", func(t *testing.T) {
		rabbit := connectionTo(strings.ReplaceAll(address, ".pem", ".missing") + "&server_name_indication=wrong")
		require.NoError(t, setCertificates(rabbit, read(t, ca.File("ca.pem")), read(t, ca.File("shop.pem")), read(t, ca.File("shop.key"))))
		require.NoError(t, roundTrip(t, rabbit))
	})
	t.Run("Run waits for a renewed certificate", func(t *testing.T) {
		ca.IssueExpired("shop")
		s := start(t, connectionTo(address))
		require.True(t, testwait.Poll(testwait.Limit, func() bool {
			return strings.Contains(fmt.Sprint(s.publisher.Healthy()), "localhost:"+port) // an attempt has failed
		}))
		ca.Issue("shop")
		require.NoError(t, <-s.ended)
	})
	t.Run("renewed password", func(t *testing.T) {
		rabbit := connectionTo(withoutLogin)
		file := filepath.Join(t.TempDir(), "password")
		setPasswordFile(rabbit, file)
		for _, password := range []string{"first", "second"} {
			require.NoError(t, broker.AddUser(t.Context(), "shop", password, "/", ".*", ".*", ".*"))
			require.NoError(t, os.WriteFile(file, []byte(password+"\n"), 0o600))
			require.NoError(t, roundTrip(t, rabbit))
		}
	})
}
