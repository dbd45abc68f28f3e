package fake

import (
	"crypto/tls"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// CA is the directory of a certificate authority. All have the same name.
type CA string

// NewCA creates a certificate authority.
func NewCA(t *testing.T) CA {
	dir := t.TempDir()
	require.NoError(t, certs.Init(dir, "test"))
	require.NoError(t, certs.Issue(dir, "node", certs.Node, []string{"127.0.0.1"}))
	return CA(dir)
}

func (ca CA) files(name string) secure.Files {
	path := filepath.Join(string(ca), name)
	return secure.Files{Certificate: path + ".crt", Key: path + ".key",
		Authority: filepath.Join(string(ca), certs.AuthorityCertificate)}
}

// Issue returns a user's certificate.
func (ca CA) Issue(t *testing.T, user string) *tls.Certificate {
	require.NoError(t, certs.Issue(string(ca), user, certs.Client, nil))
	pair, err := ca.files(user).KeyPair()
	require.NoError(t, err)
	return &pair
}

// NodeKeys returns a node's keys.
func (ca CA) NodeKeys(t *testing.T) *secure.Keys {
	keys, err := secure.Load(ca.files("node"), func() bool { return true }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	return keys
}

// ClientConfig returns a configuration that trusts the CA.
func (ca CA) ClientConfig(t *testing.T) *tls.Config {
	config, err := secure.Caller(secure.Files{Authority: ca.files("").Authority})
	require.NoError(t, err)
	return config
}
