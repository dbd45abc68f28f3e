package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// logPipe is a log destination whose reader can stop, like a pipe that has filled up.
type logPipe struct {
	stopped sync.RWMutex
	writing atomic.Bool
	text    lockedbuffer.Buffer
}

func (p *logPipe) Write(b []byte) (int, error) {
	p.writing.Store(true)
	defer p.writing.Store(false)
	p.stopped.RLock()
	defer p.stopped.RUnlock()
	return p.text.Write(b)
}

// stall blocks all writes until resume is called or the test ends.
func (p *logPipe) stall(t *testing.T) (resume func()) {
	p.stopped.Lock()
	resume = sync.OnceFunc(p.stopped.Unlock)
	t.Cleanup(resume)
	return resume
}

// runInProcess runs a node until stop is called or the test ends. Unlike a built binary, such a
// node includes planted faults.
func runInProcess(t *testing.T, log io.Writer, args []string) (stop func() int) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan int, 1)
	go func() { ended <- (&Main{Args: args, Stdout: io.Discard, Stderr: log}).Run(ctx) }()
	stop = sync.OnceValue(func() int { cancel(); return <-ended })
	t.Cleanup(func() { stop() })
	return stop
}

// memberArgs returns the flags of the node with index i in a cluster of the given size.
func memberArgs(dir string, base, i, size int) []string {
	address := func(offset, i int) string { return freeport.Address(base + offset + i + 1) }
	var peers []string
	for j := range size {
		peers = append(peers, fmt.Sprintf("n%d=%s", j+1, address(100, j)))
	}
	id := fmt.Sprint("n", i+1)
	return []string{"--id=" + id, "--data-dir=" + filepath.Join(dir, id), "--listen-client=" + address(0, i),
		"--listen-raft=" + address(100, i), "--listen-http=" + address(200, i), "--initial-cluster=" + strings.Join(peers, ",")}
}

// fetch sends a request to the HTTP port of the node with index i. The status is 0 if there is no
// response.
func fetch(base, i int, method, path string) (status int, body string) {
	r, err := http.NewRequest(method, "http://"+freeport.Address(base+201+i)+path, nil)
	if err != nil {
		return 0, err.Error()
	}
	response, err := (&http.Client{Timeout: 5 * time.Second}).Do(r)
	if err != nil {
		return 0, err.Error()
	}
	text, err := io.ReadAll(response.Body)
	if err := errors.Join(err, response.Body.Close()); err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(text)
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, clustertest.ReadyTimeout, 20*time.Millisecond, what)
}

func awaitWrite(t *testing.T, base, i int) {
	t.Helper()
	eventually(t, "no write succeeds", func() bool {
		status, _ := fetch(base, i, http.MethodPut, "/v1/kv/k")
		return status == http.StatusNoContent
	})
}

// awaitPage waits until a path on the HTTP port of the node with index i does or does not show
// text.
func awaitPage(t *testing.T, base, i int, path, text string, shown bool) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s showing %s must be %v", path, text, shown), func() bool {
		status, body := fetch(base, i, http.MethodGet, path)
		return status == http.StatusOK && strings.Contains(body, text) == shown
	})
}

// The leader logs when a follower restarts. If nothing reads its log, the cluster must still accept
// writes, and the status must show the problem until the reader resumes.
func TestStalledLogDoesNotStopWrites(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	base, dir := freeport.Block(t), t.TempDir()
	logs, stops := make([]logPipe, 3), make([]func() int, 3)
	run := func(i int) { stops[i] = runInProcess(t, &logs[i], memberArgs(dir, base, i, 3)) }
	for i := range logs {
		run(i)
	}
	awaitWrite(t, base, 0)
	leader := -1
	eventually(t, "there is no leader", func() bool {
		leader = slices.IndexFunc([]int{0, 1, 2}, func(i int) bool {
			_, metrics := fetch(base, i, http.MethodGet, "/metrics")
			return strings.Contains(metrics, "\nkvonce_leader 1\n")
		})
		return leader >= 0
	})

	resume := logs[leader].stall(t)
	before := logs[leader].text.String()
	for _, follower := range []int{(leader + 1) % 3, (leader + 2) % 3} {
		require.Zero(t, stops[follower]())
		eventually(t, "the leader logs nothing", logs[leader].writing.Load)
		awaitWrite(t, base, leader)
		run(follower)
		awaitPage(t, base, follower, "/readyz", "ok", true)
	}
	awaitWrite(t, base, leader)
	awaitPage(t, base, leader, "/v1/status", `"log_output"`, true)
	awaitPage(t, base, leader, "/metrics", "\nkvonce_log_lines_dropped_total 0\n", true)

	resume()
	awaitPage(t, base, leader, "/v1/status", `"log_output"`, false)
	require.Contains(t, strings.TrimPrefix(logs[leader].text.String(), before), "component=raft")
}

// slowPipe is a log destination that takes a moment for every line.
type slowPipe struct{ lockedbuffer.Buffer }

func (p *slowPipe) Write(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return p.Buffer.Write(b)
}

func TestExitReasonIsFlushed(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	var log slowPipe
	m := &Main{Args: memberArgs(file, freeport.Block(t), 0, 1), Stdout: io.Discard, Stderr: &log}
	require.NotZero(t, m.Run(t.Context()))
	require.Contains(t, log.String(), "not a directory")
}
