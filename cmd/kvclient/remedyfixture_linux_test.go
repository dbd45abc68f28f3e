package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The remedy tests put real nodes into a state from the runbook, check that the
// documented symptom appears, apply the documented remedy, and check that it works.
const runbookPage = "docs/operations/runbook.md"

// site is where one remedy is tested: a directory and a supply of ports.
type site struct {
	t        *testing.T
	dir      string
	lastPort *atomic.Int64
	// endpoints and env apply to every kvclient command.
	endpoints, env []string
}

// testRemedies runs all cases at once, because they mostly wait.
func testRemedies(t *testing.T, cases map[string]func(*testing.T, *site)) {
	slow.Test(t)
	t.Parallel()
	var lastPort atomic.Int64
	lastPort.Store(int64(freeport.Block(t)))
	var wg sync.WaitGroup
	for name, test := range cases {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) { test(t, &site{t: t, dir: clustertest.TempDir(t), lastPort: &lastPort}) })
		})
	}
	wg.Wait()
}

func (s *site) address() string { return freeport.Address(int(s.lastPort.Add(1))) }

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

// words splits a command line, in which @ stands for the site's directory.
func (s *site) words(line string) []string {
	return strings.Fields(strings.ReplaceAll(line, "@", s.dir+"/"))
}

func (s *site) try(line string, env ...string) result {
	env = slices.Concat([]string{"KVCLIENT_ENDPOINTS=" + strings.Join(s.endpoints, ",")}, s.env, env)
	for i := range env {
		env[i] = strings.ReplaceAll(env[i], "@", s.dir+"/")
	}
	return kvclientWithEnv(env, "", s.words(line)...)
}

func (s *site) eventually(check func(*assert.CollectT)) {
	s.t.Helper()
	require.EventuallyWithT(s.t, check, clustertest.ReadyTimeout, 50*time.Millisecond)
}

// works repeats a kvclient command until it succeeds, and returns its output.
func (s *site) works(line string, env ...string) (out string) {
	s.t.Helper()
	s.eventually(func(t *assert.CollectT) {
		r := s.try(line, env...)
		require.Equal(t, exitOK, r.code, "%s: %s", line, r.stderr)
		out = r.stdout
	})
	return out
}

// documented checks that the runbook quotes a symptom, and returns the symptom.
func (s *site) documented(symptom string) string {
	s.t.Helper()
	require.True(s.t, strings.Contains(doctest.Read(s.t, runbookPage), symptom), "the page does not mention %q", symptom)
	return symptom
}

// fails repeats a kvclient command until it fails with a documented symptom, and returns its error.
func (s *site) fails(code int, symptom, line string, env ...string) (out string) {
	s.t.Helper()
	s.documented(symptom)
	s.eventually(func(t *assert.CollectT) {
		r := s.try(line+" --timeout 1s", env...)
		require.Contains(t, r.stderr, symptom, line)
		require.Equal(t, code, r.code, "%s: %s", line, r.stderr)
		out = r.stderr
	})
	return out
}

// kvnode runs a kvnode command that must succeed, and returns its output.
func (s *site) kvnode(line string) string {
	s.t.Helper()
	out, err := exec.Command(clustertest.Build(s.t), s.words(line)...).CombinedOutput()
	require.NoError(s.t, err, "%s: %s", line, out)
	return string(out)
}

// shell runs a script in the site's directory, with kvnode and kvclient in PATH. It must succeed.
func (s *site) shell(script string) {
	s.t.Helper()
	path := []string{filepath.Dir(clustertest.Build(s.t)), filepath.Dir(clustertest.BuildClient(s.t)), os.Getenv("PATH")}
	cmd := exec.Command("bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "PATH="+strings.Join(path, ":"),
		"KVCLIENT_ENDPOINTS="+strings.Join(s.endpoints, ","), "KVCLIENT_TIMEOUT=1m")
	out, err := cmd.CombinedOutput()
	require.NoError(s.t, err, "%s: %s", script, out)
}

// runPage runs a page's commands that have the marker, after replacing pairs of old and new text.
func (s *site) runPage(page, marker string, replacements ...string) {
	s.t.Helper()
	s.shell(strings.NewReplacer(replacements...).Replace(strings.Join(doctest.Commands(s.t, page, marker), "\n")))
}

// send sends an HTTP request with pairs of header names and values. The status is 0 if there is no
// response.
func send(c *http.Client, method, url, body string, headers ...string) (status int, response string) {
	r, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	r.Host, r.Close = r.Header.Get("Host"), true
	out, err := c.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	text, err := io.ReadAll(out.Body)
	if err = errors.Join(err, out.Body.Close()); err != nil {
		return 0, err.Error()
	}
	return out.StatusCode, string(text)
}

// host runs one node, whose flags may change between starts.
type host struct {
	*site
	id, client, raft, http string
	flags                  string
	openFiles              int // 0 keeps the inherited limit

	cmd  *exec.Cmd
	log  *lockedbuffer.Buffer
	done chan struct{}
}

func (s *site) newHost(id, flags string) *host {
	h := &host{site: s, id: id, client: s.address(), raft: s.address(), http: s.address(), flags: flags}
	s.t.Cleanup(func() {
		h.kill()
		if s.t.Failed() && h.log != nil {
			s.t.Logf("log of %s:\n%s", id, h.log)
		}
	})
	return h
}

// founders returns the initial members of a cluster without starting them, and makes them the
// site's endpoints.
func (s *site) founders(n int) (hosts []*host) {
	var peers []string
	s.endpoints = nil
	for i := range n {
		h := s.newHost(fmt.Sprint("n", i+1), "")
		hosts, peers, s.endpoints = append(hosts, h), append(peers, h.id+"="+h.raft), append(s.endpoints, h.client)
	}
	for _, h := range hosts {
		h.flags = "--initial-cluster=" + strings.Join(peers, ",")
	}
	return hosts
}

// cluster starts a cluster with additional flags and waits until all of its nodes are ready.
func (s *site) cluster(n int, flags string) []*host {
	hosts := s.founders(n)
	for _, h := range hosts {
		h.flags += " " + flags
		h.start("")
	}
	s.works("status")
	return hosts
}

// start starts or restarts the node. The given flags override its usual ones.
func (h *host) start(flags string) {
	h.run(fmt.Sprintf("--id=%s --data-dir=@%[1]s --listen-client=%s --listen-raft=%s --listen-http=%s %s %s",
		h.id, h.client, h.raft, h.http, h.flags, flags))
}

// run starts or restarts the node with exactly the given flags.
func (h *host) run(flags string) {
	h.kill()
	cmd := exec.Command(clustertest.Build(h.t), h.words(flags)...)
	if h.openFiles > 0 {
		cmd = exec.Command("sh", append([]string{"-c", fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, h.openFiles)}, cmd.Args...)...)
	}
	done := make(chan struct{})
	h.log = new(lockedbuffer.Buffer)
	cmd.Stderr = h.log
	require.NoError(h.t, cmd.Start())
	h.cmd, h.done = cmd, done
	go func() {
		_ = cmd.Wait() // exits checks ProcessState instead
		close(done)
	}()
}

func (h *host) kill() {
	if h.cmd != nil {
		_ = h.cmd.Process.Signal(syscall.SIGKILL) // The process may have exited already.
		<-h.done
	}
}

// wipe stops the node and empties its data directory.
func (h *host) wipe() {
	h.kill()
	require.NoError(h.t, os.RemoveAll(h.path(h.id)))
}

// logs waits until the node has logged a documented symptom.
func (h *host) logs(symptom string) {
	h.t.Helper()
	h.documented(symptom)
	h.eventually(func(t *assert.CollectT) { require.Contains(t, h.log.String(), symptom) })
}

// exits waits until the node has exited with the given code and reason.
func (h *host) exits(code int, reason string) {
	h.t.Helper()
	select {
	case <-h.done:
	case <-time.After(clustertest.ReadyTimeout):
		require.Fail(h.t, h.id+" does not exit")
	}
	require.Equal(h.t, code, h.cmd.ProcessState.ExitCode())
	require.Contains(h.t, h.log.String(), reason)
}

// responds repeats an HTTP request until the response has the given status and text, and returns
// the response.
func (h *host) responds(status int, text, method, path, body string, headers ...string) (out string) {
	h.t.Helper()
	h.eventually(func(t *assert.CollectT) {
		got, response := send(&http.Client{Timeout: 20 * time.Second}, method, "http://"+h.http+path, body, headers...)
		require.Equal(t, status, got, "%s: %s", path, response)
		require.Contains(t, response, text)
		out = response
	})
	return out
}

// replace follows the procedure for replacing a node, and returns the new node.
func (h *host) replace(id string) *host {
	h.t.Helper()
	h.kill()
	next := h.newHost(id, h.flags+" --join")
	next.start("")
	h.works("member add " + id + "=" + next.raft)
	h.works("member promote " + id)
	h.works("member remove " + h.id)
	h.endpoints = append(slices.DeleteFunc(h.endpoints, func(e string) bool { return e == h.client }), next.client)
	return next
}
