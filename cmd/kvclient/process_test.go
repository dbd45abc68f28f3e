package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/drill"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/planted"
)

// binary runs the built kvclient against a cluster. If path is empty, it runs the program
// in-process, which is faster.
type binary struct {
	t         *testing.T
	path      string
	endpoints string
	// env is added to the environment. If stdout is not nil, it receives the standard output.
	env    []string
	stdout *os.File
}

func newBinary(t *testing.T, c *localcluster.Cluster) *binary {
	return &binary{t: t, path: clustertest.BuildClient(t), endpoints: strings.Join(c.Endpoints(), ",")}
}

func (b *binary) run(stdin string, args ...string) result {
	b.t.Helper()
	if b.path == "" {
		return kvclientWithEnv([]string{"KVCLIENT_ENDPOINTS=" + b.endpoints}, stdin, args...)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(ctx, b.path, args...)
	cmd.Env = slices.Concat(os.Environ(), []string{"KVCLIENT_ENDPOINTS=" + b.endpoints}, b.env)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
	if b.stdout != nil {
		cmd.Stdout = b.stdout
	}
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		require.NoError(b.t, err)
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
}

func (b *binary) mustRun(stdin string, args ...string) string {
	b.t.Helper()
	r := b.run(stdin, args...)
	require.Zero(b.t, r.code, "%v: %s", args, r.stderr)
	return r.stdout
}

// step is a command with its expected exit code and output.
type step struct {
	stdin string
	args  []string
	code  int
	out   string
}

// largeValue is a value that exceeds the cluster's default size limit.
var largeValue = strings.Repeat("v", 1<<20+1)

// steps returns the commands that TestCommandsOnACluster runs, in order.
func steps(t *testing.T) []step {
	return []step{
		{"", []string{"put", "greeting", "olá"}, 0, "OK\n"},
		{"", []string{"get", "greeting"}, 0, "olá"},
		{"a\x00b\n", []string{"put", "binary", "-"}, 0, "OK\n"},
		{"", []string{"get", "binary"}, 0, "a\x00b\n"},
		{"", []string{"put", "empty", "-"}, 0, "OK\n"},
		{"", []string{"put", "literal", "--", "-"}, 0, "OK\n"},
		{"", []string{"get", "literal"}, 0, "-"},
		{"", []string{"get", "empty"}, 0, ""},
		{"", []string{"put", "minus", "--", "-5"}, 0, "OK\n"},
		{"", []string{"incr", "minus", "--by", "-3"}, 0, "-8\n"},
		{"", []string{"incr", "zeros", "--by", "010"}, 0, "10\n"},
		{"", []string{"put", "greeting", "hi", "--prev"}, 0, "olá"},
		{"", []string{"get", "nothing"}, 3, ""},
		{"", []string{"delete", "nothing"}, 0, "0\n"},
		{"", []string{"incr", "greeting"}, 4, ""},
		{"", []string{"put", "max", "9223372036854775807"}, 0, "OK\n"},
		{"", []string{"incr", "max"}, 4, ""},
		{"", []string{"put", "min", "--", "-9223372036854775808"}, 0, "OK\n"},
		{"", []string{"incr", "min", "--by", "-1"}, 4, ""},
		{"", []string{"append", "log", "ab"}, 0, "2\n"},
		{"", []string{"append", "log", "cd"}, 0, "4\n"},
		{"", []string{"cas", "greeting", "hello", "--expect", "hi"}, 0, "OK\n"},
		{"", []string{"cas", "greeting", "again", "--expect", "hi"}, 4, ""},
		{"", []string{"cas", "new", "x", "--absent"}, 0, "OK\n"},
		{"", []string{"cas", "new", "y", "--expect-version", "1"}, 0, "OK\n"},
		{`{"compare":[{"key":"new","value":"y"}],"then":[{"put":{"key":"a","value":"1"}},{"get":{"key":"new"}}]}`, []string{"txn"}, 0, "succeeded\nnew\ty\n"},
		{`{"compare":[{"key":"new","exists":false}],"then":[{"delete":{"key":"a"}}]}`, []string{"txn"}, 4, "compare failed\n"},
		{`{"compare":[{"key":"new","exists":false}],"else":[{"put":{"key":"a","value":"2"}}]}`, []string{"txn"}, 4, "compare failed\n"},
		{"", []string{"list", "m"}, 0, "max\nmin\nminus\n"},
		{"", []string{"list", "m", "--count"}, 0, "3\n"},
		{"", []string{"list", "m", "--count", "--consistent", "--limit", "2"}, 0, "2\n"},
		{"", []string{"list", "nothing/", "--count"}, 0, "0\n"},
		{"", []string{"get", "--prefix", "gr"}, 0, "greeting\thello\n"},
		{"", []string{"delete", "--prefix", "m"}, 0, "3\n"},
		{"", []string{"put", strings.Repeat("k", 5000), "x"}, 7, ""},
		{largeValue, []string{"put", "large", "-"}, 7, ""},
		{oversizedTxn(t), []string{"txn"}, 7, ""},
		{"", []string{"incr", "fresh", "--by", "9223372036854775808"}, 2, ""},
		{"", []string{"incr", "fresh", "--by", "-9223372036854775808"}, 0, "-9223372036854775808\n"},
		{"", []string{"put", "spaced", " 1"}, 0, "OK\n"},
		{"", []string{"incr", "spaced"}, 4, ""},
		{"", []string{"put", ""}, 2, ""},
		{"", []string{"get", "k", "--endpoints", "http://" + unreachableAddress}, 2, ""},
		{"", []string{"get", "k", "--endpoints", "127.0.0.1:70000"}, 2, ""},
		{"", []string{"get", "k", "--endpoints", unreachableAddress, "--timeout", "100ms"}, 5, ""},
		{"", []string{"put", "k", "v", "--endpoints", unreachableAddress, "--timeout", "100ms"}, 5, ""},
		{"", []string{"get", "k", "--wrong"}, 2, ""},
		{"", []string{"settings", "set", "max_value_bytes = 02097152"}, 0, "OK\n"},
		{largeValue, []string{"put", "large", "-"}, 0, "OK\n"},
		{"", []string{"settings", "set", "no_such_setting=1"}, 2, ""},
		{"", []string{"settings", "set", "client_ttl_ms=60000", "client_ttl_min_ms=60000"}, 0, "OK\n"},
		{"", []string{"put", "greeting", "hello"}, 0, "OK\n"},
		{"", []string{"settings", "set", "client_ttl_min_ms=5000"}, 0, "OK\n"},
		{"", []string{"put", "session", "x", "--ttl", "1h"}, 0, "OK\n"},
	}
}

func TestCommandsOnACluster(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, localcluster.Config{RestartDelay: 200 * time.Millisecond})
	built := newBinary(t, c)
	require.Equal(t, result{exitOK, "OK\n", ""}, built.run("typed", "put", "built", "-"))
	require.Equal(t, result{exitOK, "typed", ""}, built.run("", "get", "built"))
	require.Equal(t, exitNotFound, built.run("", "get", "nothing").code)
	b := &binary{t: t, endpoints: built.endpoints}
	for _, s := range steps(t) {
		r := b.run(s.stdin, s.args...)
		name := strings.Join(s.args, " ")
		require.Equal(t, s.code, r.code, "%.60s: %s", name, r.stderr)
		require.Equal(t, s.out, r.stdout, "%.60s", name)
		require.Equal(t, s.code != 0, r.stderr != "", "%.60s: only a failed command may write to stderr: %s", name, r.stderr)
	}
	require.Equal(t, largeValue, b.run("", "get", "large").stdout)
	require.Contains(t, b.run("", "get", "session", "-o", "json").stdout, `"ttl_ms":`)
	b.checkIncrementWithMinimum()
	b.checkLedger()
	b.checkExpiryCommands()
	b.checkReverseList()
	b.checkReadsUseGivenNode(c)
	b.checkBackupCommands()
	b.checkBenchCommands()
	require.Contains(t, b.run("", "settings", "set", "window=0").stderr, "window must be 1 to 65536")
	require.Contains(t, b.run("", "put", "k", "v", "--ttl", "1000000h").stderr, "ttl_ms is above 3153600000000")
	require.Equal(t, 0, b.run("", "status").code)
	require.Eventually(t, func() bool { // the queried node may lag slightly
		r := b.run("", "clients")
		return r.code == exitOK && !strings.Contains(r.stdout, "kvclient")
	}, oneShotTTL/2, 10*time.Millisecond, "one-shot clients close themselves")
}

// checkIncrementWithMinimum checks that a counter cannot drop below --min.
func (b *binary) checkIncrementWithMinimum() {
	b.t.Helper()
	b.mustRun("", "incr", "stock", "--by", "5", "--min", "5")
	r := b.run("", "incr", "stock", "--by", "-6", "--min", "0")
	require.Equal(b.t, exitRejected, r.code, r.stderr)
	require.Contains(b.t, r.stderr, "BELOW_MIN")
	const sell = `{"compare":[{"key":"stock","op":">","number":10}],"then":[{"increment":{"key":"stock","by":-10,"min":0}}]}`
	require.Equal(b.t, exitRejected, b.run(sell, "txn").code)
	require.Equal(b.t, "5", b.run("", "get", "stock").stdout)
}

// checkLedger checks that put_next prints its keys, that a listing resumes after one, and that an
// error reports its key.
func (b *binary) checkLedger() {
	b.t.Helper()
	const entry = `{"put_next":{"prefix":"events/","value":"v"}}`
	const threeEntries = `{"compare":[{"key":"none","op":">=","number":0}],"then":[` + entry + "," + entry + "," + entry + `]}`
	keys := strings.Fields(b.run(threeEntries, "txn").stdout)[1:]
	require.Len(b.t, keys, 3)
	require.Equal(b.t, keys[2]+"\n", b.run("", "list", "events/", "--after", keys[1]).stdout)
	require.Equal(b.t, keys[2]+"\n", b.run("", "list", "events/", "--after", keys[1], "--consistent").stdout)
	require.Equal(b.t, keys[0]+"\n", b.run("", "list", "events/", "--after", keys[1], "--reverse").stdout)
	require.Equal(b.t, exitUsage, b.run("", "list", "events/", "--after", strings.TrimPrefix(keys[1], "events/")).code)
	require.Regexp(b.t, `"key":"events/.{26}"`, b.run(threeEntries, "inbox", "process", "log", "m", "-o", "json").stdout)

	b.mustRun("", "put", "events/summary", "v")
	r := b.run(threeEntries, "txn")
	require.Equal(b.t, exitRejected, r.code)
	require.Regexp(b.t, "LATER_KEY_EXISTS.*\nkvclient: the key is events/summary\n", r.stderr)
	require.Contains(b.t, b.run(threeEntries, "txn", "-o", "json").stderr, `"key":"events/summary"`)
}

func (b *binary) checkExpiryCommands() {
	b.t.Helper()
	for _, step := range []struct {
		command string
		code    int
	}{
		{"refresh lease --ttl 1h", exitNotFound},
		{"put lease 0 --keep-ttl", exitNotFound},
		{"put lease 1", exitOK},
		{"refresh lease", exitUsage},
		{"refresh lease --ttl 1h", exitOK},
		{"put lease 2 --keep-ttl --ttl 1s", exitUsage},
		{"put lease 2 --keep-ttl --ephemeral", exitUsage},
		{"put lease 2 --keep-ttl", exitOK},
	} {
		r := b.run("", strings.Fields(step.command)...)
		require.Equal(b.t, step.code, r.code, "%s: %s", step.command, r.stderr)
	}
	require.Regexp(b.t, `"ttl_ms":3\d{6},"value":"2","version":2`, b.run("", "get", "lease", "-o", "json").stdout)
}

func (b *binary) checkReverseList() {
	b.t.Helper()
	for _, key := range []string{"log/1", "log/2", "log/3"} {
		require.Equal(b.t, exitOK, b.run("", "put", key, "v").code)
	}
	require.Equal(b.t, "log/3\nlog/2\n", b.run("", "list", "log/", "--reverse", "--limit", "2").stdout)
	require.Equal(b.t, exitUsage, b.run("", "list", "--reverse", "--consistent").code)
}

// checkReadsUseGivenNode reads from each node and checks that the node serves the read itself,
// whether or not it is the leader.
func (b *binary) checkReadsUseGivenNode(c *localcluster.Cluster) {
	b.t.Helper()
	for _, n := range c.Nodes() {
		for _, args := range [][]string{{"get", "greeting"}, {"get", "greeting", "--consistency", "serializable"}, {"list", "gr"}} {
			r := b.run("", append(args, "--endpoints", n.ClientAddress(), "-o", "json")...)
			require.Zero(b.t, r.code, r.stderr)
			var from struct {
				Node  string
				Index uint64
				Age   *uint64 `json:"age_ms"`
			}
			require.NoError(b.t, json.Unmarshal([]byte(r.stdout), &from))
			require.Equal(b.t, n.ID(), from.Node, "%v", args)
			require.Positive(b.t, from.Index)
			require.NotNil(b.t, from.Age)
		}
	}
}

// oversizedTxn returns a transaction that exceeds the size limit although each of its values is
// within the limit.
func oversizedTxn(t *testing.T) string {
	value := strings.Repeat("v", 600<<10)
	var ops []any
	for _, key := range []string{"a", "b", "c"} {
		ops = append(ops, map[string]any{"put": map[string]string{"key": key, "value": value}})
	}
	b, err := json.Marshal(map[string]any{"then": ops})
	require.NoError(t, err)
	return string(b)
}

func TestStatusDistinguishesDegradedFromUnavailable(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Flags: clustertest.Steady()})
	b := newBinary(t, c)
	l := clustertest.WaitReady(t, c)
	ctx, cancel := context.WithTimeout(context.Background(), 2*clustertest.ReadyTimeout)
	defer cancel()
	var rest []*localcluster.Node
	for _, n := range c.Nodes() {
		if n != l {
			rest = append(rest, n)
		}
	}
	_, err := rest[0].Stop(ctx)
	require.NoError(t, err)
	degraded := b.run("", "status")
	require.Equal(t, exitDegraded, degraded.code)
	require.Regexp(t, `(?m)^`+rest[0].ID()+` .* down`, degraded.stdout, "the stopped node's ID comes from the member list")
	require.Contains(t, degraded.stderr, "down or not ready: "+rest[0].ID())
	require.Equal(t, 0, b.run("", "put", "k", "v").code, "the cluster must remain available")
	_, err = rest[1].Stop(ctx)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return b.run("", "status").code == exitUnavailable }, clustertest.ReadyTimeout, 100*time.Millisecond)
	require.Contains(t, []int{exitUnavailable, exitUnknown}, b.run("", "put", "k", "w", "--timeout", "2s").code)
	require.Equal(t, exitUnavailable, b.run("", "get", "k", "--timeout", "2s").code)
	require.Equal(t, "v", b.run("", "get", "k", "--timeout", "2s", "--consistency", "serializable").stdout)
}

// drillUnderKills runs a drill while repeatedly killing the leader, and returns the drill's result
// and exit code.
func drillUnderKills(t *testing.T, c *localcluster.Cluster) (drill.Result, int) {
	b := newBinary(t, c)
	done := make(chan result, 1)
	go func() { done <- b.run("", "drill", "--duration", "5s") }()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	killed := make(chan error, 1)
	go func() {
		for ctx.Err() == nil {
			if _, err := c.KillLeader(ctx); err != nil && ctx.Err() == nil {
				killed <- err
				return
			}
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
		killed <- nil
	}()
	r := <-done
	cancel()
	require.NoError(t, <-killed)
	var d drill.Result
	require.NoError(t, json.Unmarshal([]byte(r.stdout), &d), r.stderr)
	return d, r.code
}

// maxDrills is the maximum number of drills that a test runs to get a conclusive result. A drill
// uses all CPUs, so it is short, and a single one may include too few leader kills.
const maxDrills = 20

func TestG1DrillCounterStaysExactWhenLeadersAreKilled(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{RestartDelay: 200 * time.Millisecond})
	changes, replayed := 0, int64(0)
	for try := 0; try < maxDrills && (changes < 3 || replayed < 1); try++ {
		d, code := drillUnderKills(t, c)
		t.Logf("%+v", d)
		require.True(t, d.Exact)
		require.Zero(t, code)
		changes, replayed = changes+d.LeaderChanges, replayed+d.Replayed
	}
	require.GreaterOrEqual(t, changes, 3)
	require.GreaterOrEqual(t, replayed, int64(1))
}

// This tests the drill itself: it must fail against a server whose duplicate check is disabled.
func TestG1DrillDetectsDuplicates(t *testing.T) {
	slow.Test(t)
	overlay, err := planted.Overlay("no-duplicate-check", t.TempDir())
	require.NoError(t, err)
	c := clustertest.Start(t, localcluster.Config{Binary: clustertest.Build(t, overlay), RestartDelay: 200 * time.Millisecond})
	d, code := drillUnderKills(t, c)
	for try := 1; try < maxDrills && d.Exact; try++ {
		d, code = drillUnderKills(t, c)
	}
	t.Logf("%+v", d)
	require.False(t, d.Exact)
	require.Equal(t, exitOther, code)
	require.Greater(t, d.Final-d.Initial, d.Acknowledged)
}
