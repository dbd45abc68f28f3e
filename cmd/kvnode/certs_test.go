package main

import (
	"crypto/tls"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

func TestDocumentedCertificateCommands(t *testing.T) {
	env := []string{"KVNODE_DIR=" + t.TempDir()}
	for _, page := range []string{"docs/operations/network.md", "docs/operations/security.md"} {
		for _, line := range doctest.Commands(t, page, "certificates") {
			code, _, errs := runMain(env, strings.Fields(line)[1:]...)
			require.Zero(t, code, "%s: %s", line, errs)
		}
	}
}

func TestCertsCommandIssuesUsableCertificates(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	run := func(want string, args ...string) {
		t.Helper()
		code, out, errs := runMain(nil, append(args, "--dir", dir)...)
		if want != "" {
			require.NotZero(t, code)
			require.Contains(t, errs, want)
			return
		}
		require.Zero(t, code, errs)
		require.Contains(t, out, dir)
	}
	run("create a CA with 'kvnode certs init'", "certs", "node", "n1", "--host", "10.0.0.1")
	run("", "certs", "init")
	run("already exists", "certs", "init")
	run("needs --host", "certs", "node", "n1")
	run("", "certs", "node", "n1", "--host", "10.0.0.2")
	old, err := os.ReadFile(filepath.Join(dir, "n1.crt"))
	require.NoError(t, err)
	run("already exists; --renew", "certs", "node", "n1", "--host", "10.0.0.1")
	run("", "certs", "node", "n1", "--host", " 10.0.0.1, 127.0.0.1, n1.example, *.kvonce.shop.svc ", "--renew")
	renewed, err := os.ReadFile(filepath.Join(dir, "n1.crt"))
	require.NoError(t, err)
	require.NotEqual(t, old, renewed)
	run("", "certs", "client", "alice")
	run("not a valid file name", "certs", "client", "../alice")
	run(`unknown subcommand "server"`, "certs", "server", "n1")

	files := func(name string) secure.Files {
		return secure.Files{Certificate: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key"), Authority: filepath.Join(dir, "ca.crt")}
	}
	_, err = secure.Load(files("n1"), nil, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	pair, err := tls.LoadX509KeyPair(files("n1").Certificate, files("n1").Key)
	require.NoError(t, err)
	require.NoError(t, pair.Leaf.VerifyHostname("n1.example"))
	require.NoError(t, pair.Leaf.VerifyHostname("10.0.0.1"))
	require.NoError(t, pair.Leaf.VerifyHostname("kvonce-0.kvonce.shop.svc"))
	_, err = secure.Caller(files("alice"))
	require.NoError(t, err)
	f := files("n1")
	code, _, errs := runMain(nil, "local", "--secure", "--", "--tls-cert", f.Certificate, "--tls-key", f.Key, "--tls-ca", f.Authority)
	require.Equal(t, node.ExitUsage, code)
	require.Contains(t, errs, "omit --tls-cert")
	list, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, f := range list {
		info, err := f.Info()
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm(), f.Name())
	}
}

func TestInvalidCertificateOptionsAreReported(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, certs.Init(dir, "test"))
	for _, host := range []string{"http://n1.example", "n1.example:4201", "[::1]", "10.0.0.1 n1.example"} {
		code, _, errs := runMain(nil, "certs", "node", "n1", "--dir", dir, "--host", host)
		require.Equal(t, node.ExitUsage, code)
		require.Contains(t, errs, "is not a DNS name or IP address")
	}
	base := []string{"--id", "n1", "--initial-cluster", "n1=127.0.0.1:4201", "--data-dir", t.TempDir()}
	require.NoError(t, certs.Issue(dir, "elsewhere", certs.Node, []string{"10.0.0.1", "::1"}))
	file := filepath.Join(dir, "elsewhere.")
	code, _, errs := runMain(nil, append(base, "--tls-cert", file+"crt", "--tls-key", file+"key", "--tls-ca", filepath.Join(dir, certs.AuthorityCertificate))...)
	require.Equal(t, node.ExitUsage, code)
	require.Contains(t, errs, "peers cannot verify this node at 127.0.0.1:4201 (--advertise-raft)")
	require.Contains(t, errs, "certificate is valid for 10.0.0.1, ::1, not 127.0.0.1")
	code, _, errs = runMain(nil, append(base, "--tls-cert", "a.crt")...)
	require.Equal(t, node.ExitUsage, code)
	require.Contains(t, errs, "--tls-cert, --tls-key and --tls-ca must be set together")
	code, _, errs = runMain(nil, append(base, "--tls-cert", "a.crt", "--tls-key", "a.key", "--tls-ca", "ca.crt")...)
	require.Equal(t, node.ExitUsage, code)
	require.Contains(t, errs, "a.crt")
}
