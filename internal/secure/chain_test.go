package secure

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// signed makes a certificate with the key of another one, or with its own if there is none.
func signed(t *testing.T, c, by *x509.Certificate, signer *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	if by == nil {
		by, signer = c, key
	}
	c.SerialNumber, c.NotBefore, c.NotAfter, c.BasicConstraintsValid = big.NewInt(1), time.Now().Add(-time.Hour), time.Now().Add(time.Hour), true
	der, err := x509.CreateCertificate(rand.Reader, c, by, &key.PublicKey, signer)
	require.NoError(t, err)
	c, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return c, key
}

// The authority of a company signs certificates through others, which stand behind that of the node in its file.
func TestCertificateBehindAnIntermediateOne(t *testing.T) {
	root, rootKey := signed(t, &x509.Certificate{Subject: pkix.Name{CommonName: "root"}, IsCA: true, KeyUsage: x509.KeyUsageCertSign}, nil, nil)
	between, betweenKey := signed(t, &x509.Certificate{Subject: pkix.Name{CommonName: "between"}, IsCA: true, KeyUsage: x509.KeyUsageCertSign}, root, rootKey)
	node, nodeKey := signed(t, &x509.Certificate{Subject: pkix.Name{CommonName: "n1"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}}, between, betweenKey)
	secret, err := x509.MarshalPKCS8PrivateKey(nodeKey)
	require.NoError(t, err)
	dir := t.TempDir()
	write := func(name, kind string, list ...[]byte) string {
		var text []byte
		for _, der := range list {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
		}
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, text, 0o600))
		return path
	}
	k := keys(t, Files{write("n1.crt", "CERTIFICATE", node.Raw, between.Raw), write("n1.key", "PRIVATE KEY", secret), write("ca.crt", "CERTIFICATE", root.Raw)}, true)
	dialled, accepted := meet(t, k, k)
	require.NoError(t, dialled)
	require.NoError(t, accepted)
}
