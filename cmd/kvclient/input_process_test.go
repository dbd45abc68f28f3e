package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// This test covers edge cases of input, output and limits that users and scripts run into.
func TestCommandLineEdgeCasesOnCluster(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Flags: clustertest.Steady()})
	for name, test := range map[string]func(*testing.T, *localcluster.Cluster){
		"reading standard input prints a hint":       testStdinHint,
		"omitted value needs input":                  testOmittedValueWithEmptyInput,
		"missing previous value is distinct from OK": testPreviousValues,
		"failure to write output is an error":        testOutputOnFullDisk,
		"long list is printed completely":            testLongList,
		"full client registry fails immediately":     testClientsFull,
		"loopback addresses bypass the proxy":        testLoopbackBypassesProxy,
		"overlong inbox key exceeds the limit":       testLongInboxKeys,
		"redrive without a payload fails":            testRedriveWithoutPayload,
	} {
		t.Run(name, func(t *testing.T) { test(t, c) })
	}
}

// An empty, unquoted shell variable disappears from the command line. The "put" command then reads
// standard input and consumes the lines meant for an enclosing loop.
func testStdinHint(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	r := b.run("two\nthree\n", "put", "one")
	require.Equal(t, exitOK, r.code)
	require.Equal(t, "OK\n", r.stdout)
	require.Contains(t, r.stderr, "reading the value of one from standard input; pass -")
	require.Equal(t, "two\nthree\n", b.run("", "get", "one").stdout)
	require.Equal(t, result{exitOK, "OK\n", ""}, b.run("two\n", "put", "one", "-"))
	require.Equal(t, result{exitOK, "OK\n", ""}, b.run("two\n", "put", "one", ""))
	require.Equal(t, result{exitOK, "", ""}, b.run("", "get", "one"))
	require.Empty(t, b.run("two\n", "put", "one", "-o", "json").stderr, "with JSON output, stderr must contain only errors")
}

func testOmittedValueWithEmptyInput(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	b.mustRun("", "put", "region", "west")
	for _, args := range [][]string{{"put", "region"}, {"put", "region", "-ojson"}, {"put", "region", "--"}} {
		r := b.run("", args...)
		require.Equal(t, exitUsage, r.code, args)
		require.Contains(t, r.stderr, "VALUE is missing, and standard input is empty")
		require.Equal(t, "west", b.mustRun("", "get", "region"))
	}
	for _, empty := range []string{"-", ""} {
		b.mustRun("west", "put", "region")
		b.mustRun("", "put", "region", empty)
		require.Empty(t, b.mustRun("", "get", "region"))
	}
}

func testPreviousValues(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	first := b.run("", "put", "said", "OK\n", "--prev")
	require.Equal(t, exitOK, first.code)
	require.Empty(t, first.stdout)
	require.Contains(t, first.stderr, "said had no previous value")
	require.Equal(t, result{exitOK, "OK\n", ""}, b.run("", "put", "said", "", "--prev"))
	require.Equal(t, result{exitOK, "", ""}, b.run("", "put", "said", "x", "--prev"), "the value was empty")
}

func testOutputOnFullDisk(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	require.Zero(t, b.run("", "put", "full", "v").code)
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("this system cannot simulate a full disk: ", err)
	}
	b.stdout = full
	for _, args := range []string{"get full", "list", "list -o table", "status -o json", "incr counted", "inbox stats", "settings", "member list"} {
		r := b.run("", strings.Fields(args)...)
		require.Equal(t, exitOther, r.code, args)
		require.Contains(t, r.stderr, "no space left on device", args)
	}
	require.NoError(t, full.Close())
	b.stdout = nil
	require.Equal(t, "1", b.run("", "get", "counted").stdout, "the increment was applied, as the error reports")
}

func testLongList(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	const keys = 3000 // more than one page, and more than a pipe buffer
	open, err := client.Open(t.Context(), client.WithEndpoints(c.Endpoints()...))
	require.NoError(t, err)
	for begin := 0; begin < keys; begin += 100 {
		txn := open.Txn()
		for i := range 100 {
			txn.Then(client.OpPut("many/"+strings.Repeat("k", 200)+number(uint64(begin+i)), nil))
		}
		_, err := txn.Commit(t.Context())
		require.NoError(t, err)
	}
	require.NoError(t, open.Close(t.Context()))
	r := b.run("", "list", "many/")
	require.Zero(t, r.code, r.stderr)
	require.Equal(t, keys, strings.Count(r.stdout, "\n"))
}

// When the cluster has reached max_clients, commands that get no reserved slot must fail
// immediately. If they waited for the 10-minute --timeout, the test would fail.
func testClientsFull(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	holder, err := client.Open(t.Context(), client.WithEndpoints(c.Endpoints()...), client.WithEagerRegistration())
	require.NoError(t, err)
	limit := func(n uint64) {
		_, err := holder.SetSettings(t.Context(), map[string]uint64{"max_clients": n})
		require.NoError(t, err)
	}
	limit(1)
	for _, args := range []string{"put k v --ephemeral", "drill --ops 10", "drill --duration 10m"} {
		r := b.run("", append(strings.Fields(args), "--timeout", "10m")...)
		require.Equal(t, exitLimit, r.code, "%s: %s", args, r.stderr)
		require.Regexp(t, `CLIENTS_FULL: .*max_clients=1\b.*try again in \d`, r.stderr, args)
	}
	require.Contains(t, b.run("", "put", "k", "v", "--ephemeral", "-o", "json").stderr, `"retry_after_ms":`)
	limit(100)
	require.Zero(t, b.run("", "put", "k", "v").code)
	require.NoError(t, holder.Close(t.Context()))
}

func testLoopbackBypassesProxy(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	b.env = []string{"HTTPS_PROXY=http://" + unreachableAddress, "https_proxy=http://" + unreachableAddress, "NO_PROXY=", "no_proxy="}
	_, port, _ := strings.Cut(c.Nodes()[0].ClientAddress(), ":")
	for _, host := range []string{"127.0.0.1", "localhost", "LOCALHOST", ""} {
		r := b.run("", "list", "none", "--timeout", "1m", "--endpoints", host+":"+port)
		require.Zero(t, r.code, "%s: %s", host, r.stderr)
	}
}

func testLongInboxKeys(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	long := strings.Repeat("k", 5000)
	for _, args := range [][]string{{"process", "c", long}, {"process", long, "k"}, {"resolve", "c", long, "--applied"}, {"consumer", long, "--default"}} {
		r := b.run("", append([]string{"inbox"}, args...)...)
		require.Equal(t, exitLimit, r.code, r.stderr)
		require.Regexp(t, `has 5000 bytes; the limit is \d+`, r.stderr)
	}
}

// An operator dead-letters a message whose payload was never sent to the cluster.
func testRedriveWithoutPayload(t *testing.T, c *localcluster.Cluster) {
	b, w := newBinary(t, c), newWorker(t, c)
	w.makeUncertain("order-8", time.Second)
	require.Eventually(t, func() bool { return b.run("", "inbox", "resolve", "payments", "order-8", "--dead").code == exitOK }, clustertest.ReadyTimeout, 100*time.Millisecond)
	r := b.run("", "inbox", "redrive", "payments", "order-8", "--as", "order-8/2")
	require.Equal(t, exitOther, r.code)
	require.Empty(t, r.stdout)
	require.Contains(t, r.stderr, "no payload was stored")
}
