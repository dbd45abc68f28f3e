//go:build unix

package conformance

import (
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// This file runs applications that use a real framework, and counts their side effects.

const (
	frameworksGuide = "docs/messages/frameworks.md"
	taskQueuesGuide = "docs/brokers/task-queues.md"
	webhooksGuide   = "docs/messages/webhooks.md"
)

// writeRecipe writes the page's blocks that have the marker. A block's first line names its file.
func (p project) writeRecipe(page, marker string) {
	for _, b := range doctest.Blocks(p.t, page, marker) {
		comment, _, _ := strings.Cut(b.Text, "\n")
		p.write(strings.TrimLeft(comment, "#/ "), b.Text)
	}
}

// copyFixtures copies files from testdata/frameworks.
func (p project) copyFixtures(names ...string) {
	for _, name := range names {
		p.write(name, doctest.Read(p.t, "sdk/conformance/testdata/frameworks/"+name))
	}
}

// applicationEnv returns the environment with which an application reaches the cluster and d.
func (c *cluster) applicationEnv(d *downstream) []string {
	return []string{"KVONCE_ENDPOINTS=" + strings.Join(c.urls(), ","), "KVONCE_TOKEN=" + c.tokens["app"],
		"SSL_CERT_FILE=" + c.caFile(), "NODE_EXTRA_CA_CERTS=" + c.caFile(), "DOWNSTREAM=" + d.url}
}

// supervised runs its arguments, and kills its own process group when they exit or when its input
// closes. No worker process can therefore outlive the test binary.
const supervised = `("$@"; kill -KILL 0) & read -r _; kill -KILL 0`

// start runs a command until the test ends. The returned function kills it and its children.
func (p project) start(files []*os.File, command ...string) (kill func()) {
	var output lockedbuffer.Buffer
	cmd := exec.Command("sh", slices.Concat([]string{"-c", supervised, "sh"}, command)...)
	cmd.Dir, cmd.Env, cmd.ExtraFiles = p.dir, append(os.Environ(), p.env...), files
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &output, &output, &syscall.SysProcAttr{Setpgid: true}
	input, err := cmd.StdinPipe()
	require.NoError(p.t, err)
	require.NoError(p.t, cmd.Start())
	kill = sync.OnceFunc(func() {
		_ = input.Close() // the command may already have exited
		_ = cmd.Wait()    // It is always killed, so the exit status is irrelevant.
	})
	p.t.Cleanup(func() {
		if kill(); p.t.Failed() {
			p.t.Logf("output of %q:\n%s", command, output.String())
		}
	})
	return kill
}

// serve starts a server that listens on file descriptor 3, and returns its URL. Requests wait in
// the listener's queue until the server is ready.
func (p project) serve(command ...string) string {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(p.t, err)
	defer listener.Close()
	file, err := listener.File()
	require.NoError(p.t, err)
	defer file.Close()
	p.start([]*os.File{file}, command...)
	return "http://" + listener.Addr().String()
}

// downstream is the system in which applications have their side effects. A request for
// /NAME?pid=PID&key=KEY is one effect.
type downstream struct {
	url string

	mu      sync.Mutex
	effects map[string][]effect
	holds   map[string]chan struct{}
	// releases has the function that ends each hold.
	releases []func()
}

type effect struct {
	pid int
	key string // the idempotency key
}

func startDownstream(t *testing.T) *downstream {
	d := &downstream{effects: map[string][]effect{}, holds: map[string]chan struct{}{}}
	server := newServer(t, d)
	server.Start()
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	d.url = server.URL
	return d
}

func (d *downstream) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	name := strings.TrimPrefix(r.URL.Path, "/")
	pid, _ := strconv.Atoi(r.FormValue("pid")) // killWorker rejects 0
	d.mu.Lock()
	d.effects[name] = append(d.effects[name], effect{pid, r.FormValue("key")})
	released := d.holds[name]
	delete(d.holds, name)
	d.mu.Unlock()
	if released != nil {
		select {
		case <-released:
		case <-r.Context().Done():
		}
	}
}

// hold delays the response to the next effect with this name.
func (d *downstream) hold(name string) (release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	released := make(chan struct{})
	d.holds[name] = released
	release = sync.OnceFunc(func() { close(released) })
	d.releases = append(d.releases, release)
	return release
}

func (d *downstream) releaseAll() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, release := range d.releases {
		release()
	}
}

func (d *downstream) received(name string) []effect {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.effects[name])
}

func (d *downstream) counts() map[string]int {
	d.mu.Lock()
	defer d.mu.Unlock()
	counts := map[string]int{}
	for name, effects := range d.effects {
		counts[name] = len(effects)
	}
	return counts
}

// await returns the first effect with this name.
func (d *downstream) await(t *testing.T, name string) effect {
	t.Helper()
	eventually(t, "the effect "+name+" happens", func() bool { return len(d.received(name)) > 0 })
	return d.received(name)[0]
}

// killWorker kills the process that is waiting for the response to a held effect.
func (d *downstream) killWorker(t *testing.T, name string) {
	t.Helper()
	pid := d.await(t, name).pid
	require.Greater(t, pid, 1)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
}

// caller uses a new connection for each request, so that net/http never repeats one, and leaves
// content codings to the test.
var caller = &http.Client{
	Timeout:   2 * waitTimeout,
	Transport: &http.Transport{DisableKeepAlives: true, DisableCompression: true},
}

// sendTo sends a request to an application. The URI of r includes the origin.
func sendTo(ctx context.Context, r httpRequest) (httpResponse, error) {
	request, err := http.NewRequestWithContext(ctx, r.method, r.uri, strings.NewReader(string(r.body)))
	if err != nil {
		return httpResponse{}, err
	}
	maps.Copy(request.Header, r.header)
	if r.header.Get("Transfer-Encoding") != "" {
		request.TransferEncoding, request.ContentLength = []string{"chunked"}, -1
		request.Body = io.NopCloser(request.Body)
	}
	response, err := caller.Do(request)
	if err != nil {
		return httpResponse{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return httpResponse{response.StatusCode, response.Header, body}, err
}

// sendInBackground starts a request. The returned function waits for its result.
func sendInBackground(ctx context.Context, r httpRequest) func() (httpResponse, error) {
	result := sync.OnceValues(func() (httpResponse, error) { return sendTo(ctx, r) })
	go func() { _, _ = result() }() // the caller gets the result from its own call
	return result
}

// sendUntilDone repeats a request, as a sender would, while the response asks for a prompt retry.
func sendUntilDone(t *testing.T, r httpRequest) httpResponse {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(pollEvery) {
		response, err := sendTo(t.Context(), r)
		require.NoError(t, err)
		delay := response.header.Get("Retry-After")
		if delay != "1" && (delay != "" || response.status != http.StatusServiceUnavailable) {
			return response
		}
		require.True(t, time.Now().Before(deadline), "still %d %s", response.status, response.body)
	}
}
