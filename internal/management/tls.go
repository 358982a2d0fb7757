package management

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"

	"github.com/rabbitladder/ladder/internal/safe"
)

// withSafeCallbacks returns a copy of config whose callbacks return a panic as an error. net/http
// makes a handshake in a goroutine of its own, where a panic would end the program.
func withSafeCallbacks(config *tls.Config, logger *slog.Logger) *tls.Config {
	guard := func(callback func() error) error { return safe.Work(logger, "a TLS callback", callback) }
	guarded := config.Clone()
	if get := config.GetClientCertificate; get != nil {
		guarded.GetClientCertificate = func(request *tls.CertificateRequestInfo) (certificate *tls.Certificate, err error) {
			err = guard(func() (err error) {
				certificate, err = get(request)
				return err
			})
			return certificate, err
		}
	}
	if verify := config.VerifyPeerCertificate; verify != nil {
		guarded.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
			return guard(func() error { return verify(raw, chains) })
		}
	}
	if verify := config.VerifyConnection; verify != nil {
		guarded.VerifyConnection = func(state tls.ConnectionState) error {
			return guard(func() error { return verify(state) })
		}
	}
	return guarded
}
