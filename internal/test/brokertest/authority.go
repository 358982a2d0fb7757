package brokertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// An Authority is a private certificate authority for one test. Its certificate is in ca.pem.
type Authority struct {
	tb   testing.TB
	dir  string
	root tls.Certificate
}

// NewAuthority returns an authority that keeps its files in a temporary directory.
func NewAuthority(tb testing.TB) *Authority {
	tb.Helper()
	a := &Authority{tb: tb, dir: tb.TempDir()}
	a.root = a.Issue("ca")
	return a
}

// File returns the path of one of the authority's files.
func (a *Authority) File(name string) string { return filepath.Join(a.dir, name) }

// Issue makes a certificate for a user or a host, and writes it to NAME.pem and NAME.key.
func (a *Authority) Issue(name string) tls.Certificate {
	return a.issue(name, time.Now().Add(time.Hour))
}

// IssueExpired is like Issue, but the certificate is no longer valid.
func (a *Authority) IssueExpired(name string) { a.issue(name, time.Now().Add(-time.Hour)) }

func (a *Authority) issue(name string, expiry time.Time) tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	a.check(err)
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		DNSNames:              []string{name},
		NotBefore:             expiry.AddDate(0, 0, -1),
		NotAfter:              expiry,
		BasicConstraintsValid: true,
	}
	signer := a.root
	if signer.Leaf == nil { // this is the authority's own certificate
		template.IsCA = true
		template.KeyUsage = x509.KeyUsageCertSign
		signer = tls.Certificate{Leaf: template, PrivateKey: key}
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, signer.Leaf, key.Public(), signer.PrivateKey)
	a.check(err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	a.check(err)
	pair, err := tls.X509KeyPair(a.write(name+".pem", "CERTIFICATE", certDER), a.write(name+".key", "PRIVATE KEY", keyDER))
	a.check(err)
	return pair
}

// write stores a PEM file, and returns its text.
func (a *Authority) write(name, kind string, der []byte) []byte {
	text := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
	a.check(os.WriteFile(a.File(name), text, 0o600))
	return text
}

// Pool returns a pool that trusts only this authority.
func (a *Authority) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(a.root.Leaf)
	return pool
}

func (a *Authority) check(err error) {
	a.tb.Helper()
	if err != nil {
		a.tb.Fatal(err)
	}
}
