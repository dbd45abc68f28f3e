package secure

import (
	"crypto/ecdsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testCA is a root or intermediate certificate authority.
type testCA struct {
	cert       *x509.Certificate
	key        *ecdsa.PrivateKey
	file, root string
}

func writePEM(t *testing.T, kind string, blocks ...[]byte) string {
	var text []byte
	for _, der := range blocks {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
	}
	path := filepath.Join(t.TempDir(), "file.pem")
	require.NoError(t, os.WriteFile(path, text, 0o600))
	return path
}

// sub creates an intermediate CA, or a root if ca is the zero value.
func (ca testCA) sub(t *testing.T, name string, life time.Duration) testCA {
	cert, key := signed(t, &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true,
		KeyUsage: x509.KeyUsageCertSign, NotAfter: time.Now().Add(life)}, ca.cert, ca.key)
	next := testCA{cert, key, writePEM(t, "CERTIFICATE", cert.Raw), ca.root}
	if next.root == "" {
		next.root = next.file
	}
	return next
}

// issue creates a certificate for 127.0.0.1. If no key usages are given, the certificate is valid
// for all usages.
func (ca testCA) issue(t *testing.T, name string, life time.Duration, usages ...x509.ExtKeyUsage) Files {
	cert, key := signed(t, &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name + ".test"},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, ExtKeyUsage: usages, NotAfter: time.Now().Add(life)}, ca.cert, ca.key)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	return Files{Certificate: writePEM(t, "CERTIFICATE", cert.Raw, ca.cert.Raw),
		Key: writePEM(t, "PRIVATE KEY", secret), Authority: ca.root}
}

func TestReloadKeepsWorkingCertificateIfNewOneIsUnusable(t *testing.T) {
	ca := testCA{}.sub(t, "root", time.Hour)
	good := func() Files { return ca.issue(t, "n1", time.Hour) }
	expired := func() Files { return ca.issue(t, "n1", -time.Minute) }
	serverOnly := func() Files { return ca.issue(t, "n1", time.Hour, x509.ExtKeyUsageServerAuth) }
	for name, c := range map[string]struct {
		old, next Files
		accepted  bool
	}{
		"renewed":                 {good(), good(), true},
		"expired":                 {good(), expired(), false},
		"expired intermediate":    {good(), ca.sub(t, "old", -time.Minute).issue(t, "n1", time.Hour), false},
		"serverAuth only":         {good(), serverOnly(), false},
		"renewed after expiry":    {expired(), good(), true},
		"single node, renewed":    {serverOnly(), serverOnly(), true},
		"single node, to expired": {serverOnly(), expired(), false},
	} {
		t.Run(name, func(t *testing.T) {
			k := keys(t, c.old, true)
			before := k.current()
			replace(t, c.old, c.next)
			k.lastCheck = time.Time{}
			require.Equal(t, c.accepted, k.current() != before)
		})
	}
}

func TestChainExpiresWhenAnyOfItsCertificatesExpires(t *testing.T) {
	for earliest := range 3 {
		life := []time.Duration{9 * time.Hour, 9 * time.Hour, 9 * time.Hour}
		life[earliest] = time.Hour
		f := testCA{}.sub(t, "root", life[0]).sub(t, "intermediate", life[1]).issue(t, "n1", life[2])
		require.WithinDuration(t, time.Now().Add(time.Hour), keys(t, f, true).End(), time.Hour)
	}
	expired := testCA{}.sub(t, "expired", -time.Minute)
	require.Equal(t, expired.cert.NotAfter, keys(t, expired.issue(t, "n1", time.Hour), true).End())

	ca := testCA{}.sub(t, "root", time.Hour)
	f := ca.issue(t, "n1", 9*time.Hour)
	f.Authority = writePEM(t, "CERTIFICATE", expired.cert.Raw, ca.cert.Raw)
	require.Equal(t, ca.cert.NotAfter, keys(t, f, true).End(), "unrelated CAs in a bundle do not count")
}

func TestCertificateCheckRejectsUnusableCertificates(t *testing.T) {
	ca := testCA{}.sub(t, "root", time.Hour)
	require.NoError(t, keys(t, ca.issue(t, "n1", time.Hour), true).Check())
	require.ErrorContains(t, keys(t, ca.issue(t, "n1", -time.Minute), true).Check(), "expired")
	require.ErrorContains(t, keys(t, ca.issue(t, "n1", time.Hour, x509.ExtKeyUsageServerAuth), true).Check(), "clientAuth")
}

func TestPeerCAAndPeerNamesRestrictWhichCertificatesIdentifyNodes(t *testing.T) {
	company := testCA{}.sub(t, "company", time.Hour)
	peers := company.sub(t, "peers", time.Hour)
	for name, restrict := range map[string]func(*Files){
		"peer CA":     func(f *Files) { f.PeerAuthority = peers.file },
		"common name": func(f *Files) { f.PeerNames = "n1,n2" },
		"DNS name":    func(f *Files) { f.PeerNames = "N1.test,n2.test" },
	} {
		t.Run(name, func(t *testing.T) {
			f := peers.issue(t, "n1", time.Hour)
			restrict(&f)
			node, peer := keys(t, f, true), keys(t, peers.issue(t, "n2", time.Hour), true)
			for _, pair := range [][2]*Keys{{node, peer}, {peer, node}} {
				dialled, accepted := connectNodes(t, pair[0], pair[1])
				require.NoError(t, dialled)
				require.NoError(t, accepted)
			}
			for _, client := range []Files{
				company.issue(t, "alice", time.Hour, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth),
				company.issue(t, "*", time.Hour),
			} {
				_, accepted := connectNodes(t, keys(t, client, true), node)
				require.ErrorContains(t, accepted, "--tls-peer-")
				dialled, _ := connectNodes(t, node, keys(t, client, true))
				require.ErrorContains(t, dialled, "--tls-peer-")

				before := node.current()
				replace(t, f, client)
				node.lastCheck = time.Time{}
				require.Same(t, before, node.current(), "peers would reject the new certificate")
			}
		})
	}
}

func TestCertificateErrorMentionsTheFlagThatExcludesTheNode(t *testing.T) {
	ca := testCA{}.sub(t, "root", time.Hour)
	for flag, restrict := range map[string]func(*Files){
		"--tls-peer-names": func(f *Files) { f.PeerNames = "n2,n3" },
		"--tls-peer-ca":    func(f *Files) { f.PeerAuthority = ca.sub(t, "peers", time.Hour).file },
	} {
		valid, expired := ca.issue(t, "n1", time.Hour), ca.issue(t, "n1", -time.Minute)
		restrict(&valid)
		restrict(&expired)
		err := keys(t, valid, true).Check()
		require.ErrorContains(t, err, flag)
		require.NotContains(t, err.Error(), "must be replaced")
		require.ErrorContains(t, keys(t, expired, true).Check(), "must be replaced")
	}
}
