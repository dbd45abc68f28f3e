//go:build linux

package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// throttlePeriod is the period over which a throttled node gets its share of CPU time. It matches
// the kernel's CPU quota period.
const throttlePeriod = 100 * time.Millisecond

// pid returns the node's process ID, or an error if the node is down. It never returns 0 as a valid
// PID, because system calls take 0 to mean the calling process.
func (n *Node) pid() (int, error) {
	if pid := n.State().PID; pid != 0 {
		return pid, nil
	}
	return 0, fmt.Errorf("node %s: %w", n.ID(), localcluster.ErrNotUp)
}

// Throttle lets the node run for only the given fraction of the time, until the returned function
// is called. The fraction must be greater than 0 and less than 1.
func (n *Node) Throttle(share float64) (stop func(), err error) {
	pid, err := n.pid()
	if err != nil {
		return nil, err
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		runFor := time.Duration(share * float64(throttlePeriod))
		for signalAndWait(done, pid, syscall.SIGSTOP, throttlePeriod-runFor) && signalAndWait(done, pid, syscall.SIGCONT, runFor) {
		}
		_ = syscall.Kill(pid, syscall.SIGCONT) // fails only if the process has exited
	})
	return sync.OnceFunc(func() { close(done); wg.Wait() }), nil
}

// signalAndWait sends signal s to a process and waits for the duration d. It returns false if the
// process has exited or the done channel is closed.
func signalAndWait(done <-chan struct{}, pid int, s syscall.Signal, d time.Duration) bool {
	if syscall.Kill(pid, s) != nil {
		return false
	}
	select {
	case <-time.After(d):
		return true
	case <-done:
		return false
	}
}

// Stopped reports whether the node's process is currently stopped by a signal.
func (n *Node) Stopped() bool {
	fields, err := stat(n.State().PID)
	return err == nil && fields[0] == "T"
}

// LimitFiles sets the node's limit on open file descriptors and returns the previous limit.
func (n *Node) LimitFiles(limit uint64) (previous uint64, err error) {
	pid, err := n.pid()
	if err != nil {
		return 0, err
	}
	var old unix.Rlimit
	if err := unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &old); err != nil {
		return 0, fmt.Errorf("node %s: %w", n.ID(), err)
	}
	err = unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: old.Max}, nil)
	return old.Cur, err
}

// Files returns the number of file descriptors that the node has open.
func (n *Node) Files() (int, error) {
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.State().PID))
	return len(files), err
}

// Usage is a node's resource usage. It excludes the archive's current generations, whose number grows
// during a run.
type Usage struct{ Files, Goroutines int }

// Usage returns the node's current numbers of open files and goroutines.
func (n *Node) Usage(ctx context.Context) (u Usage, err error) {
	files, err := n.Files()
	if err != nil {
		return u, err
	}
	goroutines, err := n.Metric(ctx, "go_goroutines")
	archive := n.archiveUsage()
	return Usage{Files: files - archive.Files, Goroutines: int(goroutines) - archive.Goroutines}, err
}

// Metric returns the value of a metric without labels.
func (n *Node) Metric(ctx context.Context, name string) (float64, error) {
	_, metrics, err := n.get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(metrics) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("node %s has no metric %s", n.ID(), name)
}

// Transport returns an HTTP transport for the node's HTTP port that bypasses all network faults.
func (n *Node) Transport() http.RoundTripper {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return n.Dial(ctx, address) }}
}

// Passes reports whether a health check, such as /readyz, passes. An error means that the node did
// not respond.
func (n *Node) Passes(ctx context.Context, path string) (bool, error) {
	status, _, err := n.get(ctx, path)
	return status == http.StatusOK, err
}

// get sends a GET request to the node's HTTP port, bypassing all network faults.
func (n *Node) get(ctx context.Context, path string) (status int, body string, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.HTTPAddress()+path, nil)
	if err != nil {
		return 0, "", err
	}
	r, err := n.Transport().RoundTrip(request)
	if err != nil {
		return 0, "", err
	}
	b, err := io.ReadAll(r.Body)
	return r.StatusCode, string(b), errors.Join(err, r.Body.Close())
}

var (
	peakMemory     = regexp.MustCompile(`(?m)^VmHWM:\s+(\d+) kB`)
	residentMemory = regexp.MustCompile(`(?m)^VmRSS:\s+(\d+) kB`)
)

// PeakMemoryMiB returns the peak resident set size of the node's process, or 0 if it is not
// running.
func (n *Node) PeakMemoryMiB() int { return int(n.memory(peakMemory) >> 20) }

// MemoryBytes returns the resident set size of the node's process, or 0 if it is not running.
func (n *Node) MemoryBytes() int64 { return n.memory(residentMemory) }

func (n *Node) memory(field *regexp.Regexp) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.State().PID))
	found := field.FindSubmatch(status)
	if err != nil || found == nil {
		return 0
	}
	kib, _ := strconv.ParseInt(string(found[1]), 10, 64) // the regular expression matches only digits
	return kib << 10
}
