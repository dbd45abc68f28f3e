package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

const networkPage = "docs/operations/network.md"

func TestDocumentedCARotation(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){"under load": rotateCAUnderLoad})
}

func rotateCAUnderLoad(t *testing.T, s *site) {
	hosts := startWithOwnCertificateFiles(s)
	s.runPage(networkPage, "rotate-issue", "10.0.0.1", "127.0.0.1")
	for _, h := range hosts[1:] {
		s.kvnode("certs node " + h.id + " --dir @new-certs --host 127.0.0.1")
	}
	w := startCertifiedWriter(s)
	step := func(marker string, h *host) {
		h.runPage(networkPage, marker, "/etc/kvonce", h.id+"-tls", "n1.", h.id+".")
		w.awaitProgress()
	}

	for _, h := range hosts {
		step("rotate-trust", h)
		h.admits(s.httpsClient("both.crt", "new-certs"))
	}

	for i, h := range hosts {
		step("rotate-install", h)
		h.admits(s.httpsClient("new-certs/ca.crt", "kvonce-certs"))
		if i == 0 { // A restart forces handshakes between nodes whose certificates have different CAs.
			h.start("")
			h.admits(s.httpsClient("both.crt", "kvonce-certs"))
		}
	}
	w.use("both.crt", "new-certs")

	connected := s.httpsClient("both.crt", "kvonce-certs")
	hosts[0].admits(connected)
	for _, h := range hosts {
		step("rotate-distrust", h)
		h.rejectsOldCertificate()
	}
	w.use("new-certs/ca.crt", "new-certs")
	hosts[0].admits(connected)

	for _, h := range hosts {
		h.start("")
		h.admits(s.httpsClient("new-certs/ca.crt", "new-certs"))
		w.awaitProgress()
	}
	_, err := hosts[0].readCounter(connected)
	require.ErrorContains(t, err, "unknown certificate authority")
	require.Equal(t, fmt.Sprint(w.stop()), s.works("get counter "+*w.flags.Load()))

	s.works("user delete anna --timeout 1m --tls-ca @new-certs/ca.crt --token-file @root.token")
	require.Equal(t, exitNotAllowed, s.try("get counter --timeout 1m "+*w.flags.Load()).code)
	s.works("user set anna writer --tls-ca @new-certs/ca.crt --token-file @root.token")
	s.works("get counter " + *w.flags.Load())
}

// startWithOwnCertificateFiles starts a cluster in which anna authenticates with a certificate.
// Each node has its own copy of the CA file, as it would on its own machine.
func startWithOwnCertificateFiles(s *site) []*host {
	hosts := s.founders(3)
	s.kvnode("certs init --dir @kvonce-certs")
	s.kvnode("certs client anna --dir @kvonce-certs")
	for _, h := range hosts {
		s.kvnode("certs node " + h.id + " --dir @kvonce-certs --host 127.0.0.1")
		s.shell(strings.ReplaceAll("mkdir ID-tls; cp kvonce-certs/ca.crt kvonce-certs/ID.* ID-tls", "ID", h.id))
		h.flags += strings.ReplaceAll(" --require-tls --tls-ca=@ID-tls/ca.crt --tls-peer-ca=@ID-tls/ca.crt "+
			"--tls-cert=@ID-tls/ID.crt --tls-key=@ID-tls/ID.key", "ID", h.id)
		h.start("")
	}
	const ca = "KVCLIENT_TLS_CA=@kvonce-certs/ca.crt"
	s.works("auth enable --save-token @root.token", ca)
	s.works("role set writer --write counter", ca, rootTokenEnv)
	s.works("user set anna writer", ca, rootTokenEnv)
	return hosts
}

// httpsClient returns a client that trusts the CA file and presents anna's certificate from dir. It
// keeps its connections open.
func (s *site) httpsClient(ca, dir string) *http.Client {
	config, err := secure.Caller(secure.Files{
		Authority: s.path(ca), Certificate: s.path(dir + "/anna.crt"), Key: s.path(dir + "/anna.key")})
	require.NoError(s.t, err)
	// By default, crypto/tls withholds a certificate whose CA the server does not list.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &config.Certificates[0], nil
	}
	c := &http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: clustertest.ReadyTimeout}
	s.t.Cleanup(c.CloseIdleConnections)
	return c
}

func (h *host) readCounter(c *http.Client) (status int, err error) {
	r, err := c.Get("https://" + h.http + "/v1/kv/counter")
	if err != nil {
		return 0, err
	}
	defer r.Body.Close()
	_, err = io.Copy(io.Discard, r.Body) // so that the connection is reused
	return r.StatusCode, err
}

// admits waits until the node serves a linearizable read to the client, for which the node must be
// connected to its peers.
func (h *host) admits(c *http.Client) {
	h.t.Helper()
	h.eventually(func(t *assert.CollectT) {
		status, err := h.readCounter(c)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, status)
	})
}

// rejectsOldCertificate waits until a new connection with anna's old certificate fails.
func (h *host) rejectsOldCertificate() {
	h.t.Helper()
	c := h.httpsClient("both.crt", "kvonce-certs")
	h.eventually(func(t *assert.CollectT) {
		c.CloseIdleConnections()
		_, err := h.readCounter(c)
		require.ErrorContains(t, err, "unknown certificate authority")
	})
}

// certifiedWriter increments a counter as anna, with a new connection each time. Every increment
// must succeed.
type certifiedWriter struct {
	*site
	flags  atomic.Pointer[string]
	writes atomic.Int64
	// stop ends the writes and returns their number.
	stop func() int64
}

func startCertifiedWriter(s *site) *certifiedWriter {
	w := &certifiedWriter{site: s}
	w.flags.Store(new(certificateFlags("both.crt", "kvonce-certs")))
	ctx, cancel := context.WithCancel(s.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			r := s.try("incr counter --timeout 1m " + *w.flags.Load())
			if !assert.Equal(s.t, exitOK, r.code, r.stderr) {
				return
			}
			w.writes.Add(1)
		}
	})
	w.stop = func() int64 {
		cancel()
		wg.Wait()
		return w.writes.Load()
	}
	s.t.Cleanup(func() { w.stop() })
	return w
}

func certificateFlags(ca, dir string) string {
	return fmt.Sprintf("--tls-ca @%s --tls-cert @%s/anna.crt --tls-key @%[2]s/anna.key", ca, dir)
}

// use switches to another CA file and certificate directory, and waits until they are in use.
func (w *certifiedWriter) use(ca, dir string) {
	w.flags.Store(new(certificateFlags(ca, dir)))
	w.awaitProgress()
}

// awaitProgress waits for a write that starts after this call.
func (w *certifiedWriter) awaitProgress() {
	w.t.Helper()
	target := w.writes.Load() + 2
	w.eventually(func(t *assert.CollectT) { require.GreaterOrEqual(t, w.writes.Load(), target) })
}
