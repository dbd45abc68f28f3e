package secure

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/certs"
)

const testTimeout = time.Minute

// authority creates a CA and certificates for a local node, a client and a node on another host. It
// returns a function that maps a certificate name to its files.
func authority(t testing.TB) func(name string) Files {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, certs.Init(dir, "test"))
	require.NoError(t, certs.Issue(dir, "node", certs.Node, []string{"127.0.0.1"}))
	require.NoError(t, certs.Issue(dir, "elsewhere", certs.Node, []string{"10.0.0.1"}))
	require.NoError(t, certs.Issue(dir, "caller", certs.Client, nil))
	return func(name string) Files {
		return Files{Certificate: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key"),
			Authority: filepath.Join(dir, certs.AuthorityCertificate)}
	}
}

func keys(t testing.TB, f Files, required bool) *Keys {
	t.Helper()
	k, err := Load(f, func() bool { return required }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	return k
}

// connectNodes dials one node from another, echoes a short message, and returns the error that each
// side saw.
func connectNodes(t *testing.T, from, to *Keys) (dialled, accepted error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	results := make(chan error, 2)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			require.NoError(t, c.SetDeadline(time.Now().Add(testTimeout)))
			secured, err := to.AcceptNode(c)
			if err == nil {
				_, err = io.CopyN(secured, secured, 4)
			}
			results <- err
			_ = c.Close()
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c, err := from.DialNode(ctx, l.Addr().String(), func(context.Context) (net.Conn, error) { return net.Dial("tcp", l.Addr().String()) })
	if err == nil {
		if _, err = c.Write([]byte("word")); err == nil {
			_, err = io.ReadFull(c, make([]byte, 4))
		}
		_ = c.Close()
	}
	accepted = <-results
	if accepted != nil && err == nil { // the dialer fell back from TLS to plaintext
		accepted = <-results
	}
	require.NoError(t, l.Close())
	return err, accepted
}

func TestPeerConnectionsFollowTLSPolicy(t *testing.T) {
	ours, theirs := authority(t), authority(t)
	node, strict := keys(t, ours("node"), false), keys(t, ours("node"), true)
	none, shut := keys(t, Files{}, false), keys(t, Files{}, true)
	for name, c := range map[string]struct {
		from, to *Keys
		works    bool
	}{
		"both have certificates":                       {node, node, true},
		"both require TLS":                             {strict, strict, true},
		"neither has a certificate":                    {none, none, true},
		"dialer has no certificate":                    {none, node, true},
		"listener has no certificate":                  {node, none, true},
		"listener requires TLS":                        {none, strict, false},
		"dialer requires TLS":                          {strict, none, false},
		"TLS required and neither has a certificate":   {none, shut, false},
		"TLS required and listener has no certificate": {node, shut, false},
		"dialer has another CA":                        {keys(t, theirs("node"), false), node, false},
		"listener has another CA":                      {node, keys(t, theirs("node"), false), false},
		"listener certificate is for another host":     {node, keys(t, ours("elsewhere"), false), false},
	} {
		t.Run(name, func(t *testing.T) {
			dialled, accepted := connectNodes(t, c.from, c.to)
			if c.works {
				require.NoError(t, dialled)
				require.NoError(t, accepted)
				return
			}
			require.Error(t, dialled)
			if c.from == strict {
				require.ErrorContains(t, dialled, "--tls-cert", "the operator who adds the node sees this error")
			}
		})
	}
}

// A client certificate is not accepted as a node certificate, even though the same CA issued it.
func TestClientCertificateIsRejectedAsPeer(t *testing.T) {
	ours := authority(t)
	_, err := Load(ours("caller"), func() bool { return false }, slog.New(slog.DiscardHandler))
	require.ErrorContains(t, err, "not a node certificate")

	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	refused := make(chan error, 1)
	node := keys(t, ours("node"), true)
	go func() {
		c, err := l.Accept()
		if err == nil {
			_, err = node.AcceptNode(c)
			_ = c.Close()
		}
		refused <- err
	}()
	config, err := Caller(ours("caller"))
	require.NoError(t, err)
	c, err := tls.Dial("tcp", l.Addr().String(), config)
	if err == nil { // in TLS 1.3 the rejection arrives after the handshake
		_, err = c.Read(make([]byte, 1))
		_ = c.Close()
	}
	require.Error(t, err)
	require.ErrorContains(t, <-refused, `certificate "caller" is not accepted as a node certificate`)
}

// replace overwrites the certificate and key files of f with the contents of the other files.
func replace(t *testing.T, f, other Files) {
	t.Helper()
	for from, to := range map[string]string{other.Certificate: f.Certificate, other.Key: f.Key} {
		b, err := os.ReadFile(from)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(to, b, 0o600))
		// A minute is enough to change the modification time at any timestamp resolution.
		later := time.Now().Add(time.Minute)
		require.NoError(t, os.Chtimes(to, later, later))
	}
}

// If a node reloaded a certificate that was issued for another host, the node would become
// unreachable.
func TestReloadRejectsCertificateForAnotherHost(t *testing.T) {
	ours := authority(t)
	f := ours("node")
	k := keys(t, f, false)
	var logs bytes.Buffer
	k.log = slog.New(slog.NewTextHandler(&logs, nil))
	require.ErrorContains(t, k.At("10.0.0.1:4201"), "certificate is valid for 127.0.0.1, not 10.0.0.1")
	require.NoError(t, k.At("127.0.0.1:4201"))
	before := k.current()
	replace(t, f, ours("elsewhere"))
	for range 2 {
		k.lastCheck = time.Time{}
		require.Same(t, before, k.current())
	}
	require.Equal(t, 1, strings.Count(logs.String(), "certificate is valid for 10.0.0.1, not 127.0.0.1"), "the error is logged once")
}

func TestCertificatesAreReloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours := authority(t)
		f := ours("node")
		k := keys(t, f, false)
		before := k.current()
		replace(t, f, ours("elsewhere"))
		require.Same(t, before, k.current(), "the files are checked only once per interval")
		time.Sleep(reloadInterval)
		require.Equal(t, "elsewhere", k.current().certificate.Leaf.Subject.CommonName)

		good := k.current()
		require.NoError(t, os.WriteFile(f.Key, []byte("half a key"), 0o600))
		k.mu.Lock()
		k.lastCheck = time.Time{}
		k.mu.Unlock()
		require.Same(t, good, k.current(), "the previous certificate stays in use")
	})
}

func TestHTTPPortAcceptsTLSAndPlaintext(t *testing.T) {
	ours := authority(t)
	var required atomic.Bool
	k, err := Load(ours("node"), required.Load, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{ReadHeaderTimeout: testTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") })}
	go func() { _ = k.ServeHTTP(server, l) }()
	defer func() { require.NoError(t, server.Close()) }()
	config, err := Caller(Files{Authority: ours("node").Authority})
	require.NoError(t, err)
	get := func(scheme string) (int, string) {
		transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}
		r, err := (&http.Client{Transport: transport, Timeout: testTimeout}).Get(scheme + "://" + l.Addr().String())
		require.NoError(t, err)
		defer func() { _ = r.Body.Close() }()
		b, err := io.ReadAll(r.Body)
		require.NoError(t, err)
		return r.StatusCode, string(b)
	}
	for _, scheme := range []string{"http", "https"} {
		code, text := get(scheme)
		require.Equal(t, http.StatusOK, code)
		require.Equal(t, "hello", text)
	}
	required.Store(true)
	code, text := get("http")
	require.Equal(t, http.StatusBadRequest, code)
	require.Equal(t, "This port requires HTTPS.\n", text)
	code, _ = get("https")
	require.Equal(t, http.StatusOK, code)
}

// If TLS is required, a node without a certificate rejects every request with an error that names
// the missing flags.
func TestHTTPRejectsRequestsWhenRequiredCertificateIsMissing(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{ReadHeaderTimeout: testTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") })}
	go func() { _ = keys(t, Files{}, true).ServeHTTP(server, l) }()
	defer func() { require.NoError(t, server.Close()) }()
	r, err := http.Get("http://" + l.Addr().String())
	require.NoError(t, err)
	defer func() { _ = r.Body.Close() }()
	b, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusBadRequest, r.StatusCode)
	require.Equal(t, "This port requires HTTPS, but the node has no certificate: start it with --tls-cert, --tls-key and --tls-ca.\n", string(b))
}

func TestLoadRejectsInvalidFiles(t *testing.T) {
	ours, theirs := authority(t), authority(t)
	mixed := ours("node")
	mixed.Key = theirs("node").Key
	foreign := ours("node")
	foreign.Authority = theirs("node").Authority
	empty := ours("node")
	empty.Authority = filepath.Join(t.TempDir(), "empty")
	require.NoError(t, os.WriteFile(empty.Authority, nil, 0o600))
	for want, f := range map[string]Files{
		"does not match": mixed, "not a node certificate issued by the CA": foreign, "no PEM certificate": empty, "no such file": {Certificate: "a", Key: "b", Authority: "c"},
	} {
		_, err := Load(f, nil, nil)
		require.ErrorContains(t, err, want)
	}
	_, err := Caller(Files{Certificate: mixed.Certificate, Key: mixed.Key, Authority: mixed.Authority})
	require.Error(t, err)
}
