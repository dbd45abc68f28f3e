//go:build unix

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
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
	requireProgram(t, "nginx")
	t.Run("forwarding", func(t *testing.T) { testSlowAndFailedRequests(t, startNginx) })
	clustertest.Exclusive(t)
	cluster := clustertest.Start(t, localcluster.Config{})
	proxy := startNginx(t, addressesOf(cluster))
	testKeysAndHosts(t, proxy)

	resume := suspendFollower(t, cluster)
	require.NoError(t, proxy.writeSeries(), "no request may reach the suspended node")
	resume()

	testWatch(t, cluster, proxy, http.StatusBadGateway)
}

func TestHAProxyExample(t *testing.T) {
	requireProgram(t, "haproxy")
	t.Run("forwarding", func(t *testing.T) { testSlowAndFailedRequests(t, startHAProxy) })
	clustertest.Exclusive(t)
	cluster := clustertest.Start(t, localcluster.Config{})
	proxy := startHAProxy(t, addressesOf(cluster))
	testKeysAndHosts(t, proxy)
	proxy.awaitRoles(proxy.grpcAddress, "follower", "leader")

	resume := suspendFollower(t, cluster)
	require.Eventually(t, func() bool { return proxy.writeSeries() == nil }, clustertest.ReadyTimeout, time.Millisecond)
	proxy.awaitRoles(proxy.grpcAddress, "follower", "leader")
	resume()

	testWritesAcrossASuspendedLeader(t, cluster, proxy.grpcAddress, proxy.grpcAddress)

	testWatch(t, cluster, proxy, http.StatusServiceUnavailable)
}

// testWritesAcrossASuspendedLeader runs one Go client for each address, which is all that it may use.
func testWritesAcrossASuspendedLeader(t *testing.T, cluster *localcluster.Cluster, addresses ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*clustertest.ReadyTimeout)
	defer cancel()
	var clients []*client.Client
	for _, address := range addresses {
		c, err := client.Open(ctx, client.WithPinnedEndpoints(address))
		require.NoError(t, err)
		_, err = c.Put(ctx, "before", nil)
		require.NoError(t, err)
		clients = append(clients, c)
	}
	leader := clustertest.WaitReady(t, cluster)
	require.NoError(t, leader.Pause(ctx))
	for _, c := range clients {
		_, err := c.Put(ctx, "after", nil)
		require.NoError(t, err)
		require.NoError(t, c.Close(ctx))
	}
	require.NoError(t, leader.Continue(ctx))
	clustertest.WaitReady(t, cluster)
}

func requireProgram(t *testing.T, name string) {
	slow.Test(t)
	if _, err := exec.LookPath(name); err != nil {
		t.Skip(name, "is not installed")
	}
}

// testSlowAndFailedRequests uses fake nodes, which can count how often a request arrives.
func testSlowAndFailedRequests(t *testing.T, start func(*testing.T, []nodeAddresses) proxy) {
	var arrivals atomic.Int32
	var unready atomic.Bool
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/kv/slow":
			unready.Store(true)         // as in an election, which must not end the request
			time.Sleep(2 * time.Second) // long enough for several health checks
		case "/v1/kv/lost":
			arrivals.Add(1)
			panic(http.ErrAbortHandler)
		case "/readyz":
			if unready.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}
	})
	proxy := start(t, fakeNodes(t, handler))
	proxy.put("first")
	for _, method := range []string{"PUT", "DELETE", "POST"} {
		require.Equal(t, http.StatusBadGateway, proxy.status(method, "/v1/kv/lost", ""))
		require.EqualValues(t, 1, arrivals.Swap(0), "a %s with an unknown outcome must not be resent", method)
	}
	require.Equal(t, http.StatusOK, proxy.status("PUT", "/v1/kv/slow", ""))

	for deadline := time.Now().Add(1500 * time.Millisecond); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		proxy.put("without-a-ready-node")
	}
}

// fakeNodes starts three servers, which serve HTTP at their gRPC addresses too.
func fakeNodes(t *testing.T, handler http.HandlerFunc) (nodes []nodeAddresses) {
	for range 3 {
		server := httptest.NewServer(handler)
		t.Cleanup(server.Close)
		nodes = append(nodes, nodeAddresses{server.Listener.Addr().String(), server.Listener.Addr().String()})
	}
	return nodes
}

// overloadedNodes starts fake nodes that never respond to their health checks. The returned function
// waits until HAProxy has acted on the first check of each kind on each node.
func overloadedNodes(t *testing.T) (nodes []nodeAddresses, awaitChecks func()) {
	var checks atomic.Int32
	nodes = fakeNodes(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/") {
			return
		}
		checks.Add(1)
		<-t.Context().Done()
	})
	return nodes, func() {
		require.Eventually(t, func() bool { return checks.Load() >= 2*2*3 }, clustertest.ReadyTimeout, 10*time.Millisecond)
	}
}

func TestHAProxyForwardsWhenAllChecksTimeOut(t *testing.T) {
	requireProgram(t, "haproxy")
	t.Parallel()
	nodes, awaitChecks := overloadedNodes(t)
	p := startHAProxy(t, nodes)
	awaitChecks()
	p.put("k")
	proxy{t: t, url: "http://" + p.grpcAddress}.put("k")
}

func TestNginxForwardsWhenAllChecksTimeOut(t *testing.T) {
	requireProgram(t, "nginx")
	t.Parallel()
	nodes, _ := overloadedNodes(t)
	startNginx(t, nodes).put("k")
}

// suspendFollower stops a follower's process, whose ports then still accept connections.
func suspendFollower(t *testing.T, cluster *localcluster.Cluster) (resume func()) {
	leader := clustertest.WaitReady(t, cluster)
	follower := slices.DeleteFunc(cluster.Nodes(), func(n *localcluster.Node) bool { return n == leader })[0]
	require.NoError(t, follower.Pause(t.Context()))
	require.Eventually(t, func() bool { // the signal takes a moment
		response, err := (&http.Client{Timeout: 500 * time.Millisecond}).Head("http://" + follower.HTTPAddress() + "/livez")
		return err != nil || response.Body.Close() != nil
	}, clustertest.ReadyTimeout, time.Millisecond)
	return func() {
		require.NoError(t, follower.Continue(t.Context()))
		clustertest.WaitReady(t, cluster)
	}
}

func testKeysAndHosts(t *testing.T, proxy proxy) {
	proxy.put("flags//a")
	require.Equal(t, http.StatusOK, proxy.status("GET", "/v1/kv/flags//a", ""))
	require.Equal(t, http.StatusNotFound, proxy.status("GET", "/v1/kv/flags/a", ""), "the path must not be normalized")
	require.Equal(t, http.StatusMisdirectedRequest, proxy.status("GET", "/v1/kv/flags//a", "other.example"))
}

// testWatch kills all nodes under a watch. The proxy responds with outageStatus while none runs.
func testWatch(t *testing.T, cluster *localcluster.Cluster, proxy proxy, outageStatus int) {
	source := &eventSource{t: t, url: proxy.url + "/v1/watch?prefix=flags/&list"}
	source.connect()
	source.await("flags//a")

	t.Log("killing the node that serves the stream")
	killNodes(t, cluster, func(n *localcluster.Node) bool { return strings.HasSuffix(source.upstream, n.HTTPAddress()) })
	proxy.put("flags/b")
	require.NotContains(t, source.await("flags/b"), "event: reset", "the stream must resume from its last event")

	t.Log("killing the other nodes")
	killNodes(t, cluster, func(n *localcluster.Node) bool { return n.State().PID != 0 })
	require.Equal(t, outageStatus, proxy.status("GET", "/v1/watch?prefix=flags/", ""), "other clients get the error")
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

type nodeAddresses struct{ http, grpc string }

func addressesOf(cluster *localcluster.Cluster) (list []nodeAddresses) {
	for _, n := range cluster.Nodes() {
		list = append(list, nodeAddresses{n.HTTPAddress(), n.ClientAddress()})
	}
	return list
}

// proxy is a running nginx or HAProxy. Only HAProxy listens on the gRPC address.
type proxy struct {
	t                *testing.T
	url, grpcAddress string
}

// loadExample returns a shipped configuration with only its ports changed.
func loadExample(t *testing.T, file string, nodes []nodeAddresses) (proxy, string) {
	base := freeport.Block(t)
	address := freeport.Address(base + 1)
	p := proxy{t, "http://" + address, freeport.Address(base + 2)}
	pairs := []string{"127.0.0.1:8080", address, "127.0.0.1:8101", p.grpcAddress}
	for i, n := range nodes {
		pairs = append(pairs, freeport.Address(4301+i), n.http, freeport.Address(4101+i), n.grpc)
	}
	return p, strings.NewReplacer(pairs...).Replace(doctest.Read(t, file))
}

func startNginx(t *testing.T, nodes []nodeAddresses) proxy {
	p, example := loadExample(t, "deploy/nginx.conf", nodes)
	runProxy(t, fmt.Sprintf(nginxMainConfig, example), "nginx", "-p", t.TempDir(), "-e", "stderr", "-c")
	return p
}

func startHAProxy(t *testing.T, nodes []nodeAddresses) proxy {
	p, example := loadExample(t, "deploy/haproxy.cfg", nodes)
	const frontend = "frontend kvonce_http\n"
	example = strings.Replace(example, frontend, frontend+"    http-response set-header X-Upstream %si:%sp\n", 1)
	runProxy(t, example, "haproxy", "-db", "-f")
	return p
}

// runProxy runs a program until the test ends. It appends the configuration's path to args.
func runProxy(t *testing.T, config, program string, args ...string) {
	path := filepath.Join(t.TempDir(), "proxy.conf")
	require.NoError(t, os.WriteFile(path, []byte(config), 0o600))
	cmd := exec.CommandContext(t.Context(), program, append(args, path)...)
	cmd.Stderr = t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // Cancelling the test's context has already killed it.
}

// awaitRoles waits until six simultaneous gRPC connections reach exactly the given, sorted roles.
func (p proxy) awaitRoles(address string, want ...string) {
	p.t.Helper()
	require.EventuallyWithT(p.t, func(t *assert.CollectT) {
		ctx, cancel := context.WithTimeout(p.t.Context(), 10*time.Second)
		defer cancel()
		roles := map[string]bool{}
		for range 6 {
			conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
			require.NoError(t, err)
			context.AfterFunc(ctx, func() { _ = conn.Close() })
			status, err := kvoncev1.NewClusterClient(conn).Status(ctx, &kvoncev1.StatusRequest{})
			require.NoError(t, err)
			roles[status.GetRole()] = true
		}
		require.Equal(t, want, slices.Sorted(maps.Keys(roles)))
	}, clustertest.ReadyTimeout, 50*time.Millisecond)
}

// writeSeries sends enough writes to reach every node, and fails unless a node answers each one.
// A node's own 503 is an answer, because a busy machine can cause an election.
func (p proxy) writeSeries() error {
	for i := range 30 {
		switch status := p.status("PUT", "/v1/kv/series", ""); status {
		case http.StatusCreated, http.StatusNoContent, http.StatusServiceUnavailable:
		default:
			return fmt.Errorf("write %d: status %d", i, status)
		}
	}
	return nil
}

// status sends a request without a body and returns the response status, or 0 if there is no
// response. If host is empty, the proxy's address is used.
func (p proxy) status(method, path, host string) int {
	request, err := http.NewRequestWithContext(p.t.Context(), method, p.url+path, nil)
	require.NoError(p.t, err)
	request.Host = host
	request.Close = true // On a reused connection, HAProxy reports a lost response by closing it.
	response, err := (&http.Client{Timeout: clustertest.ReadyTimeout}).Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

// put writes a key, and retries while the proxy or the cluster is unavailable.
func (p proxy) put(key string) {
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
	upstream string // the addresses that the proxy tried; the last one serves the stream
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
