//go:build unix

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// nginxMainConfig runs the example configuration in a single nginx process that writes only to its
// prefix directory. The X-Upstream header shows which node serves a stream.
const nginxMainConfig = `daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
	access_log off;
	client_body_temp_path body;
	proxy_temp_path proxy;
	fastcgi_temp_path fastcgi;
	scgi_temp_path scgi;
	uwsgi_temp_path uwsgi;
	add_header X-Upstream $upstream_addr;
%s
}`

func TestNginxExample(t *testing.T) {
	slow.Test(t)
	if _, err := exec.LookPath("nginx"); err != nil {
		t.Skip("nginx is not installed")
	}
	clustertest.Exclusive(t)
	cluster := clustertest.Start(t, localcluster.Config{})
	proxy := startNginx(t, cluster)

	proxy.put("flags//a")
	require.Equal(t, http.StatusOK, proxy.status("GET", "/v1/kv/flags//a", ""))
	require.Equal(t, http.StatusNotFound, proxy.status("GET", "/v1/kv/flags/a", ""), "the path must not be normalized")
	require.Equal(t, http.StatusMisdirectedRequest, proxy.status("GET", "/v1/kv/flags//a", "other.example"))

	source := &eventSource{t: t, url: proxy.url + "/v1/watch?prefix=flags/&list"}
	source.connect()
	source.await("flags//a")

	t.Log("killing the node that serves the stream")
	killNodes(t, cluster, func(n *localcluster.Node) bool { return strings.HasSuffix(source.upstream, n.HTTPAddress()) })
	proxy.put("flags/b")
	require.NotContains(t, source.await("flags/b"), "event: reset", "the stream must resume from its last event")

	t.Log("killing the other nodes")
	killNodes(t, cluster, func(n *localcluster.Node) bool { return n.State().PID != 0 })
	require.Equal(t, http.StatusBadGateway, proxy.status("GET", "/v1/watch?prefix=flags/", ""), "other clients get the error")
	source.connect()
	for _, n := range cluster.Nodes() {
		require.NoError(t, n.Start(t.Context()))
	}
	proxy.put("flags/c")
	source.await("flags/c")
}

// killNodes kills the selected nodes. At least one node must be selected.
func killNodes(t *testing.T, cluster *localcluster.Cluster, selected func(*localcluster.Node) bool) {
	killed := 0
	for _, n := range cluster.Nodes() {
		if selected(n) {
			_, err := n.Kill(t.Context())
			require.NoError(t, err)
			killed++
		}
	}
	require.NotZero(t, killed)
}

// nginxProxy is a running nginx.
type nginxProxy struct {
	t   *testing.T
	url string
}

// startNginx runs deploy/nginx.conf, with only its ports changed, until the test ends.
func startNginx(t *testing.T, cluster *localcluster.Cluster) nginxProxy {
	address := fmt.Sprint("127.0.0.1:", freeport.Block(t)+1)
	pairs := []string{"127.0.0.1:8080", address}
	for i, n := range cluster.Nodes() {
		pairs = append(pairs, fmt.Sprint("127.0.0.1:", 4301+i), n.HTTPAddress())
	}
	example := strings.NewReplacer(pairs...).Replace(doctest.Read(t, "deploy/nginx.conf"))
	dir := t.TempDir()
	config := filepath.Join(dir, "nginx.conf")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, nginxMainConfig, example), 0o600))
	cmd := exec.CommandContext(t.Context(), "nginx", "-p", dir, "-c", config, "-e", "stderr")
	cmd.Stderr = t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // Cancelling the test's context has already killed nginx.
	return nginxProxy{t, "http://" + address}
}

// status sends a request without a body and returns the response status, or 0 if there is no
// response. If host is empty, the proxy's address is used.
func (p nginxProxy) status(method, path, host string) int {
	request, err := http.NewRequestWithContext(p.t.Context(), method, p.url+path, nil)
	require.NoError(p.t, err)
	request.Host = host
	response, err := (&http.Client{Timeout: clustertest.ReadyTimeout}).Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

// put writes a key, and retries while nginx or the cluster is unavailable.
func (p nginxProxy) put(key string) {
	p.t.Helper()
	var status int
	require.Eventually(p.t, func() bool {
		status = p.status("PUT", "/v1/kv/"+key, "")
		return status != 0 && status < http.StatusInternalServerError
	}, clustertest.ReadyTimeout, 50*time.Millisecond)
	require.Contains(p.t, []int{http.StatusOK, http.StatusCreated, http.StatusNoContent}, status)
}

// eventSource reconnects like a browser's EventSource. A browser stops permanently on any response
// other than an event stream with status 200, so such a response fails the test.
type eventSource struct {
	t        *testing.T
	url      string
	lastID   string
	upstream string // the addresses that nginx tried; the last one serves the stream
	body     io.Closer
	lines    *bufio.Scanner
}

func (s *eventSource) connect() {
	s.t.Helper()
	if s.body != nil {
		_ = s.body.Close()
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), clustertest.ReadyTimeout)
	s.t.Cleanup(cancel)
	request, err := http.NewRequestWithContext(ctx, "GET", s.url, nil)
	require.NoError(s.t, err)
	request.Header.Set("Accept", "text/event-stream")
	request.Header.Set("Last-Event-ID", s.lastID)
	response, err := http.DefaultClient.Do(request)
	require.NoError(s.t, err)
	s.body, s.lines, s.upstream = response.Body, bufio.NewScanner(response.Body), response.Header.Get("X-Upstream")
	require.Equal(s.t, http.StatusOK, response.StatusCode)
	require.Equal(s.t, "text/event-stream", response.Header.Get("Content-Type"))
}

// await reads the stream until it finds an event that has an ID and mentions key. It returns all
// the text that it has read.
func (s *eventSource) await(key string) (text string) {
	s.t.Helper()
	for deadline := time.Now().Add(clustertest.ReadyTimeout); ; {
		require.True(s.t, time.Now().Before(deadline), "no event for %s in %q", key, text)
		if !s.lines.Scan() {
			time.Sleep(50 * time.Millisecond) // the reconnection delay
			s.connect()
			continue
		}
		text += s.lines.Text() + "\n"
		if id, ok := strings.CutPrefix(s.lines.Text(), "id: "); ok {
			s.lastID = id
			if strings.Contains(text, key) {
				return text
			}
		}
	}
}
