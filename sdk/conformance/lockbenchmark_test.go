//go:build linux && benchmark

package conformance

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

var lockCounts = flag.String("locks", "300,1000", "comma-separated numbers of locks for TestHeldLocks")

// TestHeldLocks measures how many locks one process can hold. Each phase outlasts the time after
// which a holder gives up a lock that it could not confirm.
func TestHeldLocks(t *testing.T) {
	for _, s := range installed(t).sdks(t) {
		for count := range strings.SplitSeq(*lockCounts, ",") {
			t.Run(s.name+"/"+count, func(t *testing.T) {
				c := startCluster(t, currentVersion(t))
				h := startLockHolder(t, c, s, count)
				h.observe(t, "acquiring", 0)
				h.observe(t, "no fault", 10*time.Second)
				c.kill(t, clustertest.WaitReady(t, c.Cluster))
				h.observe(t, "leader kill", 12*time.Second)
			})
		}
	}
}

// lockHolder is a running program from testdata/locks.
type lockHolder struct {
	pid int
	in  io.Writer
	out io.Reader
}

func startLockHolder(t *testing.T, c *cluster, s sdk, count string) lockHolder {
	args := []string{"-B", "testdata/locks/hold.py", s.name}
	if s.name == "typescript" {
		script, err := os.ReadFile("testdata/locks/hold.mjs")
		require.NoError(t, err)
		args = []string{"--input-type=module", "--eval", string(script)}
	}
	cmd := exec.CommandContext(t.Context(), s.command[0], args...)
	cmd.Dir, cmd.Stderr = s.dir, os.Stderr
	cmd.Env = append(os.Environ(), "LOCKS="+count, "ENDPOINTS="+strings.Join(c.urls(), ","), "TOKEN="+c.tokens["app"],
		"CA_FILE="+c.caFile(), "NODE_EXTRA_CA_CERTS="+c.caFile())
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // The end of the test kills it.
	return lockHolder{cmd.Process.Pid, in, bufio.NewReader(out)}
}

// observe reports the CPU use during a phase, and the threads and lost locks at its end.
func (h lockHolder) observe(t *testing.T, phase string, length time.Duration) {
	start := time.Now()
	before, _ := h.usage(t)
	time.Sleep(length)
	_, err := fmt.Fprintln(h.in)
	require.NoError(t, err)
	var acquired, lost int
	_, err = fmt.Fscanln(h.out, &acquired, &lost)
	require.NoError(t, err)
	after, threads := h.usage(t)
	elapsed := time.Since(start).Seconds()
	t.Logf("%-11s %4.1f s: %d of %d locks lost so far, %d threads, %.0f%% of a CPU",
		phase, elapsed, lost, acquired, threads, 100*(after-before).Seconds()/elapsed)
}

func (h lockHolder) usage(t *testing.T) (cpu time.Duration, threads int) {
	const userTicks, systemTicks, threadCount, tick = 14, 15, 20, 10 * time.Millisecond // see proc_pid_stat(5)
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", h.pid))
	require.NoError(t, err)
	field := func(position int) int {
		n, err := strconv.Atoi(strings.Fields(string(stat))[position-1])
		require.NoError(t, err)
		return n
	}
	return time.Duration(field(userTicks)+field(systemTicks)) * tick, field(threadCount)
}
