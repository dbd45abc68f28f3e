package secure

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"math/big"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// signed creates a certificate that is signed by the given parent. If the parent is nil, the
// certificate is self-signed.
func signed(t *testing.T, c, by *x509.Certificate, signer *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	if by == nil {
		by, signer = c, key
	}
	c.SerialNumber, c.NotBefore, c.BasicConstraintsValid = big.NewInt(1), time.Now().Add(-time.Hour), true
	der, err := x509.CreateCertificate(rand.Reader, c, by, &key.PublicKey, signer)
	require.NoError(t, err)
	c, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return c, key
}

// A corporate CA signs through intermediate CAs. In the node's certificate file, the intermediate
// certificates follow the node's own certificate.
func TestCertificateFromIntermediateCAIsAccepted(t *testing.T) {
	ca := testCA{}.sub(t, "root", time.Hour).sub(t, "intermediate", time.Hour)
	k := keys(t, ca.issue(t, "n1", time.Hour, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth), true)
	dialled, accepted := connectNodes(t, k, k)
	require.NoError(t, dialled)
	require.NoError(t, accepted)
}
