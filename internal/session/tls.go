package session

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	amqp "github.com/rabbitmq/amqp091-go"
)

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

// tlsFromParameters loads the certificate files that a URL's parameters name. It runs for each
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
