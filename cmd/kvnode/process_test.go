package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// program is a running kvnode process whose output is captured.
type program struct {
	t    *testing.T
	cmd  *exec.Cmd
	done chan struct{}
	out  lockedbuffer.Buffer
}

// start starts the built kvnode binary. The process is killed when the test finishes.
func start(t *testing.T, args ...string) *program {
	t.Helper()
	return startBinary(t, clustertest.Build(t), args...)
}

func startBinary(t *testing.T, binary string, args ...string) *program {
	t.Helper()
	return startCommand(t, exec.Command(binary, args...))
}

func startCommand(t *testing.T, cmd *exec.Cmd) *program {
	t.Helper()
	p := &program{t: t, cmd: cmd, done: make(chan struct{})}
	p.cmd.Stdout, p.cmd.Stderr = &p.out, &p.out
	require.NoError(t, p.cmd.Start())
	go func() {
		_ = p.cmd.Wait() // tests check ProcessState instead
		close(p.done)
	}()
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		<-p.done
	})
	return p
}

// awaitOutput waits until the process's output contains text.
func (p *program) awaitOutput(text string) {
	p.t.Helper()
	require.Eventually(p.t, func() bool { return strings.Contains(p.out.String(), text) }, clustertest.ReadyTimeout, 20*time.Millisecond,
		"the output does not contain %q: %s", text, &p.out)
}

func (p *program) signal(s os.Signal) { require.NoError(p.t, p.cmd.Process.Signal(s)) }

// requireExit waits for the process to exit and checks its exit code.
func (p *program) requireExit(code int) {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(clustertest.ReadyTimeout):
		require.Fail(p.t, "the process did not exit", p.out.String())
	}
	require.Equal(p.t, code, p.cmd.ProcessState.ExitCode(), p.out.String())
}

// pids returns the process IDs of all nodes that were started.
func (p *program) pids() (list []int) {
	for _, m := range regexp.MustCompile(`started \(pid (\d+)\)`).FindAllStringSubmatch(p.out.String(), -1) {
		pid, err := strconv.Atoi(m[1])
		require.NoError(p.t, err)
		list = append(list, pid)
	}
	return list
}

// hasExited reports whether a process has exited. A zombie process counts as exited, because
// zombies remain on systems where no init process reaps orphans.
func hasExited(pid int) bool {
	if p, err := os.FindProcess(pid); err != nil || p.Signal(syscall.Signal(0)) != nil {
		return true
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && bytes.Contains(stat, []byte(") Z "))
}

func (p *program) requireNodesExited() {
	p.t.Helper()
	for _, pid := range p.pids() {
		require.Eventually(p.t, func() bool { return hasExited(pid) }, clustertest.ReadyTimeout, 20*time.Millisecond, "process %d", pid)
	}
}

// local holds the parameters of a local cluster.
type local struct {
	nodes, base int
	dir         string
}

func newLocal(t *testing.T, nodes int) local {
	clustertest.Exclusive(t)
	return local{nodes, freeport.Block(t), filepath.Join(t.TempDir(), "data")}
}

func (l local) start(t *testing.T, more ...string) *program {
	args := []string{"local", fmt.Sprint("--nodes=", l.nodes), fmt.Sprint("--base-port=", l.base), "--data-dir=" + l.dir, "--restart-delay=50ms"}
	return start(t, append(args, more...)...)
}

// call sends r to each node in turn until one applies it.
func (l local) call(t *testing.T, r *kvoncev1.Request) (out *kvoncev1.Response) {
	t.Helper()
	require.Eventually(t, func() bool {
		for i := 1; i <= l.nodes; i++ {
			if out = callOne(t, fmt.Sprintf("127.0.0.1:%d", l.base+i), r); out.GetOutcome() == kvoncev1.Outcome_APPLIED {
				return true
			}
		}
		return false
	}, clustertest.ReadyTimeout, 20*time.Millisecond)
	return out
}

func callOne(t *testing.T, address string, r *kvoncev1.Request) *kvoncev1.Response {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	out, err := kvoncev1.NewKVClient(conn).Call(ctx, &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: r})
	if err != nil {
		return nil // the caller tries the next node
	}
	return out.Response
}

func put(key, value string) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Put{
		Put: &kvoncev1.Put{Key: []byte(key), Value: []byte(value)}}}}}
}

func get(key string) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: []byte(key)}}}}}
}

// G2: acknowledged writes survive a restart of all nodes.
func TestG2LocalClusterKeepsDataAcrossRestart(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 3)
	for round, end := range []os.Signal{syscall.SIGINT, syscall.SIGTERM} {
		p := l.start(t)
		p.awaitOutput("cluster is ready: leader n")
		p.awaitOutput("put greeting olá")
		if round > 0 {
			require.Equal(t, "olá", string(l.call(t, get("greeting")).GetRead().Kvs[0].Value))
		}
		require.Equal(t, kvoncev1.Code_OK, l.call(t, put("greeting", "olá")).Code)
		p.signal(end)
		p.requireExit(0)
		require.Contains(t, p.out.String(), "all nodes have stopped")
		require.Equal(t, 3, strings.Count(p.out.String(), "stopped (exit status 0)"), p.out.String())
		require.Len(t, p.pids(), 3)
		p.requireNodesExited()
	}
}

// Killing the supervisor stops all its nodes, and the cluster can be restarted immediately with its
// data intact.
func TestG2KillingLocalSupervisorStopsAllNodes(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 3)
	p := l.start(t)
	p.awaitOutput("cluster is ready")
	l.call(t, put("k", "v"))
	p.signal(syscall.SIGKILL)
	require.Eventually(t, func() bool { return p.cmd.Process.Signal(syscall.Signal(0)) != nil },
		clustertest.ReadyTimeout, time.Millisecond, "the supervisor holds its lock until it has exited")
	next := l.start(t)
	p.requireNodesExited()
	next.awaitOutput("cluster is ready")
	require.Equal(t, "v", string(l.call(t, get("k")).GetRead().Kvs[0].Value))
	next.signal(syscall.SIGINT)
	next.requireExit(0)
}

func TestLocalCommandRejectsBusyOrMismatchedDataDirAndPorts(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 1)
	p := l.start(t)
	p.awaitOutput("cluster is ready")
	second := l.start(t)
	second.requireExit(1)
	require.Contains(t, second.out.String(), fmt.Sprintf("process %d", p.cmd.Process.Pid))

	node := start(t, nodeArgs(l.dir, freeport.Block(t))...)
	node.requireExit(1)
	require.Contains(t, node.out.String(), fmt.Sprintf("in use by another process (pid %d)", p.pids()[0]))
	elsewhere := l
	elsewhere.dir = t.TempDir()
	taken := elsewhere.start(t)
	taken.requireExit(1)
	require.Contains(t, taken.out.String(), "address already in use")
	p.signal(syscall.SIGINT)
	p.requireExit(0)

	l.start(t, "--nodes=2").requireExit(2)
	l.start(t, "--base-port=2000").requireExit(2)
	require.NoError(t, os.WriteFile(filepath.Join(l.dir, "local.json"), []byte("nonsense"), 0o600))
	l.start(t).requireExit(10)
}

// A node whose data directory was deleted is not restarted, and the other nodes keep serving.
func TestG2LocalCommandDoesNotRestartNodeThatLostItsData(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 3)
	p := l.start(t)
	p.awaitOutput("cluster is ready")
	p.signal(syscall.SIGINT)
	p.requireExit(0)
	require.NoError(t, os.RemoveAll(filepath.Join(l.dir, "n2")))
	p = l.start(t)
	p.awaitOutput("n2 exited (exit status 10) and will not be restarted")
	p.awaitOutput("under a new id")
	p.awaitOutput("cluster is ready")
	require.Equal(t, kvoncev1.Code_OK, l.call(t, put("k", "v")).Code)
	p.signal(syscall.SIGINT)
	p.requireExit(0)
}

func TestLocalCommandKillsAndRestartsLeaders(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 3)
	p := l.start(t, "--kill-leader-every=1s", "--", "--log-format=json")
	require.Eventually(t, func() bool { return strings.Count(p.out.String(), "killed leader n") >= 2 }, clustertest.ReadyTimeout, 20*time.Millisecond)
	require.Regexp(t, `killed leader n\d \(pid \d+\), new leader n\d after \d+\.\d s`, p.out.String())
	p.signal(syscall.SIGINT)
	p.requireExit(0)
	p.requireNodesExited()
	logged, err := os.ReadFile(filepath.Join(l.dir, "n1", "log"))
	require.NoError(t, err)
	require.Equal(t, byte('{'), logged[0], "flags after -- reach the nodes")
}

func TestBinaryExitCodes(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	binary := clustertest.Build(t)
	for _, c := range usageErrors {
		cmd := exec.Command(binary, strings.Fields(c.args)...)
		cmd.Env = append(os.Environ(), c.env)
		out, err := cmd.CombinedOutput()
		var ended *exec.ExitError
		require.ErrorAs(t, err, &ended, c.args)
		require.Equal(t, 2, ended.ExitCode(), "%s: %s", c.args, out)
		require.Contains(t, string(out), c.want)
	}
	require.NoError(t, exec.Command(binary, "version").Run())
	require.NoError(t, exec.Command(binary, "help").Run())
}

func TestNodeStopsOnSignal(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	for _, s := range []os.Signal{syscall.SIGTERM, syscall.SIGINT} {
		base := freeport.Block(t)
		args := nodeArgs(t.TempDir(), base)
		args = append(args[:2], args[3:]...) // drop --parent-pipe, because the test has no pipe
		p := start(t, args...)
		require.Eventually(t, func() bool { return readyz(base) == 200 }, clustertest.ReadyTimeout, 20*time.Millisecond, p.out.String())
		p.signal(s)
		p.requireExit(0)
		require.Contains(t, p.out.String(), "msg=stopped")
	}
}

func TestSecondSignalExitsImmediately(t *testing.T) {
	exit := make(chan struct{})
	signals := make(chan os.Signal)
	ctx := stopOn(signals, func() { close(exit) })
	signals <- syscall.SIGTERM
	<-ctx.Done()
	select {
	case <-exit:
		require.Fail(t, "the first signal is graceful")
	default:
	}
	signals <- os.Interrupt
	<-exit
}

func TestAdminCommandsOnRunningNode(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 1)
	p := l.start(t)
	p.awaitOutput("cluster is ready")
	l.call(t, put("k", "v"))
	admin := func(args ...string) (string, error) {
		out, err := exec.Command(clustertest.Build(t), append([]string{"admin", "--data-dir", filepath.Join(l.dir, "n1")}, args...)...).CombinedOutput()
		return string(out), err
	}
	out, err := admin("snapshot", "-o", "json")
	require.NoError(t, err, out)
	var taken struct {
		Index uint64 `json:"snapshot_index"`
	}
	require.NoError(t, json.Unmarshal([]byte(out), &taken), out)
	require.Positive(t, taken.Index)
	out, err = admin("state", "-o", "json")
	require.NoError(t, err, out)
	var state map[string]any
	require.NoError(t, json.Unmarshal([]byte(out), &state), out)
	require.Equal(t, "n1", state["node"])
	require.InDelta(t, taken.Index, state["snapshot_index"], 0)
	require.Regexp(t, "^[0-9a-f]{16}$", state["digest"])
	r, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", l.base+201))
	require.NoError(t, err)
	metrics, err := io.ReadAll(r.Body)
	require.NoError(t, errors.Join(err, r.Body.Close()))
	require.Contains(t, string(metrics), "\nkvonce_leader 1\n", "kvonce metrics")
	require.Contains(t, string(metrics), "\nkvonce_raft_commitTime_count ", "Raft metrics")
	require.Contains(t, string(metrics), "\nprocess_open_fds ", "process metrics")
	require.Contains(t, string(metrics), "\ngo_gc_gogc_percent 300\n", "GOGC must be raised for a small heap")
	require.NotContains(t, string(metrics), "\ngo_gc_gomemlimit_bytes 9.223372036854776e+18\n", "a memory limit must be set")
	out, err = admin("clear-alarm")
	require.NoError(t, err, out)
	require.Regexp(t, `alarm_stood +false\n`, out)
	_, err = admin("dance")
	require.Equal(t, 2, exitOf(t, err))
	p.signal(syscall.SIGTERM)
	p.requireExit(0)
	out, err = admin("state")
	require.Equal(t, 1, exitOf(t, err), out)
	require.Contains(t, out, "admin.sock")
}

// A node that has not joined a cluster yet keeps running after its log pipe closes, and "admin
// snapshot" reports that there is no data.
func TestUnjoinedNodeSurvivesClosedLogPipe(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	base, dir := freeport.Block(t), filepath.Join(t.TempDir(), "n1")
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	cmd := exec.Command(clustertest.Build(t), "--id=n1", "--join", "--data-dir="+dir, fmt.Sprint("--listen-client=127.0.0.1:", base+1),
		fmt.Sprint("--listen-raft=127.0.0.1:", base+2), fmt.Sprint("--listen-http=127.0.0.1:", base+3))
	cmd.Stderr = writer
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill() })
	require.NoError(t, errors.Join(writer.Close(), reader.Close()))
	var out []byte
	require.Eventually(t, func() bool {
		out, err = exec.Command(clustertest.Build(t), "admin", "snapshot", "--data-dir", dir).CombinedOutput()
		return strings.Contains(string(out), "No snapshot was written")
	}, clustertest.ReadyTimeout, 50*time.Millisecond)
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, cmd.Wait(), "exit code 0")
}

func exitOf(t *testing.T, err error) int {
	var ended *exec.ExitError
	require.ErrorAs(t, err, &ended)
	return ended.ExitCode()
}

// Values at the limits of 64-bit integers never wrap around. Invalid ones are rejected with a
// reason, and the next valid request succeeds.
func TestG4ExtremeSequenceNumbersDoNotWrap(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 1)
	p := l.start(t)
	p.awaitOutput("cluster is ready")
	secret := []byte("0123456789abcdef")
	verifier := sha256.Sum256(secret)
	me := l.call(t, &kvoncev1.Request{Kind: &kvoncev1.Request_Register{Register: &kvoncev1.Register{Verifier: verifier[:]}}}).GetRegistered()
	conn, err := grpc.NewClient(fmt.Sprintf("127.0.0.1:%d", l.base+1), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	send := func(sequence, first uint64, delta int64) *kvoncev1.Response {
		out, err := kvoncev1.NewKVClient(conn).Call(t.Context(), &kvoncev1.CallRequest{
			Hello: &kvoncev1.Hello{ClientId: me.GetClientId(), Secret: secret},
			Request: &kvoncev1.Request{Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{Sequence: sequence, Salt: []byte("12345678"),
				Progress: &kvoncev1.Progress{FirstOutstanding: first},
				Command:  &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: &kvoncev1.Increment{Key: []byte("n"), Delta: delta}}}}}}})
		require.NoError(t, err)
		return out.GetResponse()
	}
	for _, c := range []struct {
		sequence, first uint64
		code            kvoncev1.Code
	}{
		{0, 1, kvoncev1.Code_INVALID},
		{1, 0, kvoncev1.Code_INVALID},
		{1, 2, kvoncev1.Code_INVALID},
		{1 << 63, 1, kvoncev1.Code_INVALID},
		{math.MaxUint64, 1, kvoncev1.Code_INVALID},
		{math.MaxUint64, math.MaxUint64, kvoncev1.Code_INVALID},
		{math.MaxInt64, 1, kvoncev1.Code_WINDOW_EXCEEDED},
	} {
		out := send(c.sequence, c.first, 1)
		require.Equal(t, c.code, out.GetCode(), "%d from %d: %s", c.sequence, c.first, out.GetMessage())
		require.Equal(t, kvoncev1.Outcome_REFUSED, out.GetOutcome())
		require.NotEmpty(t, out.GetMessage())
	}
	require.Equal(t, int64(math.MinInt64), send(1, 1, math.MinInt64).GetCommand().GetOps()[0].GetNumber())
	require.Equal(t, kvoncev1.Code_OVERFLOW, send(2, 1, -1).GetCode())
	require.Equal(t, int64(-1), send(3, 1, math.MaxInt64).GetCommand().GetOps()[0].GetNumber())
	last := send(math.MaxInt64, math.MaxInt64, 1)
	require.Equal(t, kvoncev1.Code_OK, last.GetCode(), "the highest valid sequence number: %s", last.GetMessage())
	require.Equal(t, int64(0), last.GetCommand().GetOps()[0].GetNumber())
	p.signal(syscall.SIGINT)
	p.requireExit(0)
}
