package secure

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"
)

// CertificateWarning is what the Go client logs while nodes reject its certificate.
const CertificateWarning = "cannot connect until the client certificate is renewed or trusted; retrying"

// Describe identifies a certificate in a message. It truncates the names, which may be unverified.
func Describe(c *x509.Certificate) string {
	return fmt.Sprintf("%.64q (issuer %.64q, valid until %s)",
		c.Subject.CommonName, c.Issuer.CommonName, c.NotAfter.UTC().Format(time.RFC3339))
}

// logRejection reports a client whose handshake failed because of its certificate.
func (k *Keys) logRejection(c net.Conn, err error) {
	if e, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		k.rejections.Warn("rejected a client certificate", "address", c.RemoteAddr().String(),
			"certificate", Describe(e.UnverifiedCertificates[0]), "error", e.Err)
	}
}
