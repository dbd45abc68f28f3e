package main

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

func TestConnectionsUseARenewedCertificate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	require.NoError(t, certs.Init(dir, "test"))
	require.NoError(t, certs.Issue(dir, "cron", certs.Client, nil))
	files := secure.Files{Authority: filepath.Join(dir, "ca.crt"),
		Certificate: filepath.Join(dir, "cron.crt"), Key: filepath.Join(dir, "cron.key")}
	config, err := secure.Caller(files)
	require.NoError(t, err)
	rereadCertificate(config, files)
	presented := func() []byte {
		pair, err := config.GetClientCertificate(&tls.CertificateRequestInfo{Version: tls.VersionTLS13,
			SignatureSchemes: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256}})
		require.NoError(t, err)
		return pair.Leaf.Raw
	}
	first := presented()
	require.NoError(t, certs.Renew(dir, "cron", certs.Client, nil))
	renewed := presented()
	require.NotEqual(t, first, renewed)
	require.NoError(t, os.WriteFile(files.Key, nil, 0o600))
	require.Equal(t, renewed, presented(), "an incomplete renewal keeps the last certificate")
}
