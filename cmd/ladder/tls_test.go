package main

import (
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// pipeOf returns a path from which a file's text can be read once, like the shell's <(cat FILE).
func pipeOf(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _ = reader.Close() })
	_, err = writer.Write(text)
	require.NoError(t, err)
	require.NoError(t, writer.Close())
	return fmt.Sprint("/dev/fd/", reader.Fd())
}

func TestFlagsAndURLCombineTheirTLSSettings(t *testing.T) {
	t.Parallel()
	address := brokertest.VHost(t)
	ca := brokertest.NewAuthority(t)
	ca.Issue("shop")
	broker := ca.OverTLS(address, "localhost", tls.RequireAndVerifyClientCert)
	node := func(name string) string {
		return ca.OverTLS(address, name, tls.RequireAndVerifyClientCert) + "?server_name_indication=" + name
	}
	// This node's certificate does not have the name in its URL, so the command must use the other.
	wrongNode := broker + "?server_name_indication=rabbit-0"
	caFlag := []string{"--ca", ca.File("ca.pem")}
	certFlags := []string{"--cert", ca.File("shop.pem"), "--key", ca.File("shop.key")}
	allFlags := slices.Concat(caFlag, certFlags)
	certInURL := url.Values{"certfile": {ca.File("shop.pem")}, "keyfile": {ca.File("shop.key")}}.Encode()
	const missingFiles = "cacertfile=missing&certfile=missing&keyfile=missing"

	for name, c := range map[string]struct {
		urls    string
		flags   []string
		refusal string
	}{
		"client certificate in the URL": {urls: broker + "?" + certInURL, flags: caFlag},
		"authority in the URL":          {urls: broker + "?cacertfile=" + url.QueryEscape(ca.File("ca.pem")), flags: certFlags},
		"server name in the URL":        {urls: node("rabbit-1"), flags: allFlags},
		"flags win":                     {urls: broker + "?" + missingFiles, flags: allFlags},
		"a name for each node":          {urls: wrongNode + "," + node("rabbit-1") + "&" + missingFiles, flags: allFlags},
		"a certificate for one node":    {urls: wrongNode + "," + broker + "?" + certInURL, flags: caFlag},
		"authority from a pipe":         {urls: node("rabbit-1") + "&" + certInURL, flags: []string{"--ca", pipeOf(t, ca.File("ca.pem"))}},
		"key from a pipe": {
			urls: broker, flags: slices.Concat(caFlag, []string{"--cert", ca.File("shop.pem"), "--key", pipeOf(t, ca.File("shop.key"))}),
		},
		"missing file in the URL": {urls: broker + "?" + missingFiles, flags: caFlag, refusal: "certfile"},
		"a pipe for unequal nodes": {
			urls: wrongNode + "," + broker, flags: []string{"--ca", pipeOf(t, ca.File("ca.pem"))}, refusal: "must be a regular file",
		},
	} {
		r := command(t, append([]string{"declare", "--levels=1", "--management-url=", patient, "--url", c.urls}, c.flags...)...)
		if c.refusal == "" {
			assert.Equal(t, exitOK, r.code, "%s: %s", name, r.err)
		} else {
			assert.Equal(t, exitUsage, r.code, name)
			assert.Contains(t, r.err, c.refusal, name)
		}
	}
}

// The page keeps one operator for its whole life.
func TestAnOperatorUsesARenewedCertificate(t *testing.T) {
	t.Parallel()
	ca := brokertest.NewAuthority(t)
	ca.IssueExpired("shop")
	// The broker's server name must not be used for the management API.
	broker := ca.OverTLS(brokertest.VHost(t), "rabbit", tls.RequireAndVerifyClientCert) + "?server_name_indication=rabbit"
	flags := ladderFlags{
		URL:           []string{broker},
		ManagementURL: ca.OverTLS(brokertest.For(t).Broker.ManagementURL(), "localhost", tls.RequireAndVerifyClientCert),
		CA:            ca.File("ca.pem"),
		Cert:          ca.File("shop.pem"),
		Key:           ca.File("shop.key"),
		Levels:        new(1),
		Timeout:       limit,
	}
	o, _, err := flags.operator()
	require.NoError(t, err)
	defer o.Close()
	require.Error(t, o.Declare(t.Context()))

	ca.Issue("shop")
	require.NoError(t, o.Declare(t.Context()))
	report, err := o.Survey(t.Context())
	require.NoError(t, err)
	assert.NotEmpty(t, report.Broker.FeatureFlags, "only the management API shows them")
}

func TestAnUnfinishedRenewalKeepsTheLastCertificate(t *testing.T) {
	t.Parallel()
	ca := brokertest.NewAuthority(t)
	ca.Issue("shop")
	flags := ladderFlags{Cert: ca.File("shop.pem"), Key: ca.File("shop.key")}
	config, err := flags.tlsConfig()
	require.NoError(t, err)
	require.NotNil(t, config.GetClientCertificate)
	request := &tls.CertificateRequestInfo{Version: tls.VersionTLS13, SignatureSchemes: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256}}
	presented := func() [][]byte {
		pair, err := config.GetClientCertificate(request)
		require.NoError(t, err)
		return pair.Certificate
	}

	renewed := ca.Issue("shop").Certificate
	assert.Equal(t, renewed, presented())
	ca.Issue("next")
	require.NoError(t, os.Rename(ca.File("next.key"), flags.Key))
	assert.Equal(t, renewed, presented(), "only the key is new")
	require.NoError(t, os.Remove(flags.Cert))
	assert.Equal(t, renewed, presented(), "the certificate's file is missing")

	request.AcceptableCAs = [][]byte{[]byte("another authority")}
	assert.Empty(t, presented())
}

func TestAdviceForAPrivateAPIBesideAPlainBroker(t *testing.T) {
	t.Parallel()
	ca := brokertest.NewAuthority(t)
	flags, _ := at(t)
	require.Equal(t, exitOK, command(t, append(flags, "declare")...).code)
	api := ca.OverTLS(brokertest.For(t).Broker.ManagementURL(), "localhost", tls.NoClientCert)
	flags = append(flags, "--management-url", api, "verify", "--no-warnings", "-o", "json")

	r := command(t, append(flags, "--ca", ca.File("ca.pem"))...)
	assert.Equal(t, exitUsage, r.code)
	assert.NotContains(t, r.err, "cacertfile", "a management URL ignores it")
	assert.Contains(t, r.err, "SSL_CERT_FILE")

	if runtime.GOOS == "linux" {
		advised := exec.CommandContext(t.Context(), os.Args[0], flags...)
		advised.Env = []string{"AS_COMMAND=yes", "SSL_CERT_FILE=" + ca.File("ca.pem")}
		out, err := advised.CombinedOutput()
		require.NoError(t, err, "%s", out)
		assert.NotContains(t, string(out), "management API")
	}
}

func TestURLWhoseParametersWouldBeIgnoredIsRefused(t *testing.T) {
	t.Parallel()
	const address = "amqp://shop:" + secret + "@rabbit/"
	for _, c := range []struct{ line, query, want string }{
		{"status", "?ssl=1", "parameter ssl asks for TLS: use amqps"},
		{"pause mailer", "?SSL=true", "parameter ssl asks for TLS: use amqps"},
		{"declare", "?vhost=shop", "parameter vhost"},
		{"permissions publisher --user shop", "?vhost=shop", "parameter vhost"},
		{"alerts", "?vhost=shop", "parameter vhost"},
	} {
		out := offlineCommand(t.Context(), append(strings.Fields(c.line), "--url", address+c.query)...)
		assert.Contains(t, out, c.want, c.line)
		assert.NotContains(t, out, "no such host", "%s has dialed", c.line)
		assert.NotContains(t, out, secret, c.line)
	}
}
