package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/redact"
)

// tlsConfig loads --ca, --cert and --key. Without them, the configuration is nil.
func (f *ladderFlags) tlsConfig() (config *tls.Config, err error) {
	if f.CA == "" && f.Cert == "" {
		return nil, nil //nolint:nilnil // nil is the default configuration
	}
	config = &tls.Config{MinVersion: tls.VersionTLS12}
	if f.CA != "" {
		if config.RootCAs, err = f.loadAuthorities(pemFile{setting: "--ca", path: f.CA}); err != nil {
			return nil, err
		}
	}
	if f.Cert != "" {
		cert := pemFile{setting: "--cert", path: f.Cert}
		key := pemFile{setting: "--key", path: f.Key}
		if config.GetClientCertificate, err = f.loadClientCertificate(cert, key); err != nil {
			return nil, err
		}
	}
	return config, nil
}

// brokerTLS returns the URLs and the TLS configuration for a Connection. It combines the result of
// tlsConfig with the URLs' parameters, which Connection.TLS would otherwise replace. Where both have
// a setting, the flag wins.
func (f *ladderFlags) brokerTLS(flagConfig *tls.Config) (urls []string, config *tls.Config, err error) {
	if flagConfig == nil || len(f.URL) == 0 {
		return f.URL, flagConfig, nil
	}
	var ofURLs []tlsParameters
	for _, address := range f.URL {
		uri, err := amqp.ParseURI(address)
		if err != nil || redact.Mangled(address) || redact.IsList(address) {
			return f.URL, flagConfig, nil //nolint:nilerr // the Connection reports it, without the password
		}
		if uri.Scheme == "amqp" {
			return nil, nil, errPlainBroker
		}
		ofURLs = append(ofURLs, f.parametersBeyondFlags(uri))
	}
	// Connection.TLS applies to all nodes, so it can't express a setting that differs between them.
	if len(slices.Compact(ofURLs)) > 1 {
		urls, err = f.urlsWithTLSFlags()
		return urls, nil, err
	}
	config, err = f.withParameters(flagConfig, ofURLs[0])
	return f.URL, config, err
}

var errPlainBroker = fmt.Errorf("%w: a URL begins with amqp, which is plain text, but --ca or --cert is set: use amqps. "+
	"If only one of two brokers has TLS, name the files in its amqps URL instead. "+
	"If only the management API has a private authority, add that to the system's certificates, or name it in SSL_CERT_FILE on Linux", errUsage)

// tlsParameters are the TLS settings of an amqps URL.
type tlsParameters struct {
	caFile, certFile, keyFile string
	serverName                string
}

// parametersBeyondFlags returns those of a URL's TLS settings that no flag overrides.
func (f *ladderFlags) parametersBeyondFlags(uri amqp.URI) tlsParameters {
	p := tlsParameters{serverName: uri.ServerName}
	if f.CA == "" {
		p.caFile = uri.CACertFile
	}
	if f.Cert == "" {
		p.certFile, p.keyFile = uri.CertFile, uri.KeyFile
	}
	return p
}

// withParameters returns a copy of a configuration that also has the settings of a URL.
func (f *ladderFlags) withParameters(flagConfig *tls.Config, p tlsParameters) (config *tls.Config, err error) {
	config = flagConfig.Clone()
	config.ServerName = p.serverName
	if p.caFile != "" {
		if config.RootCAs, err = f.loadAuthorities(pemFile{setting: "cacertfile", path: p.caFile}); err != nil {
			return nil, err
		}
	}
	if p.certFile != "" && p.keyFile != "" {
		cert := pemFile{setting: "certfile", path: p.certFile}
		key := pemFile{setting: "keyfile", path: p.keyFile}
		if config.GetClientCertificate, err = f.loadClientCertificate(cert, key); err != nil {
			return nil, err
		}
	}
	return config, nil
}

// urlsWithTLSFlags returns the broker's URLs, with the files of the flags as their parameters.
func (f *ladderFlags) urlsWithTLSFlags() ([]string, error) {
	flagParameters := url.Values{}
	for parameter, path := range map[string]string{"cacertfile": f.CA, "certfile": f.Cert, "keyfile": f.Key} {
		if path == "" {
			continue
		}
		if !isRegularFile(path) { // each connection reads it again
			return nil, fmt.Errorf("%w: %s: must be a regular file if the broker's URLs have different TLS parameters", errUsage, path)
		}
		flagParameters.Set(parameter, path)
	}
	var urls []string
	for _, address := range f.URL {
		base, query, _ := strings.Cut(address, "?")
		urls = append(urls, base+"?"+flagParameters.Encode()+"&"+query) // a parameter's first value counts
	}
	return urls, nil
}

// A pemFile is a file with certificates or a key.
type pemFile struct {
	setting string // the flag or the URL's parameter that names the file
	path    string
}

func (p pemFile) String() string { return p.setting + " " + p.path }

func (f *ladderFlags) loadAuthorities(file pemFile) (*x509.CertPool, error) {
	text, err := f.readPEM(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%w: %s: the file has no certificate", errUsage, file)
	}
	return pool, nil
}

// loadClientCertificate returns a function for tls.Config.GetClientCertificate. That function reads
// the files again for each connection, because the page and --watch can outlive a certificate. It
// keeps the last good pair while a renewal has replaced only one file, or if a file is a pipe.
func (f *ladderFlags) loadClientCertificate(cert, key pemFile) (func(*tls.CertificateRequestInfo) (*tls.Certificate, error), error) {
	pair, err := f.readKeyPair(cert, key)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex // guards pair
	return func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if isRegularFile(cert.path) && isRegularFile(key.path) {
			if renewed, err := f.readKeyPair(cert, key); err == nil {
				pair = renewed
			}
		}
		if request.SupportsCertificate(pair) == nil {
			return pair, nil
		}
		// Send none, as crypto/tls does. The server may accept that, but would refuse this one.
		return new(tls.Certificate), nil
	}, nil
}

func (f *ladderFlags) readKeyPair(cert, key pemFile) (*tls.Certificate, error) {
	certText, certErr := f.readPEM(cert)
	keyText, keyErr := f.readPEM(key)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(certText, keyText)
	if err != nil {
		return nil, fmt.Errorf("%w: %s, %s: %w", errUsage, cert, key, err)
	}
	return &pair, nil
}

func (f *ladderFlags) readPEM(file pemFile) ([]byte, error) {
	text, err := readFile(f.done, file.path, maxPEMBytes)
	if errors.Is(err, errInterrupted) { // a command can connect after it has changed something
		return nil, fmt.Errorf("interrupted while reading %s", file)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", errUsage, file, err)
	}
	return text, nil
}
