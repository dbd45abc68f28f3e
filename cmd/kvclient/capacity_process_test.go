package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

type printedFit struct {
	Members []struct {
		Memory  uint64 `json:"memory_bytes"`
		Backups uint64 `json:"backup_bytes"`
	}
	RecordBytes       float64 `json:"record_bytes"`
	Measured, Applied bool
	Settings          map[string]uint64
}

func fitFor(t *testing.T, env []string, flags ...string) (f printedFit) {
	r := kvclientWithEnv(env, "", append([]string{"capacity", "--json"}, flags...)...)
	require.Equal(t, exitOK, r.code, r.stderr)
	require.NoError(t, json.Unmarshal([]byte(r.stdout), &f))
	return f
}

func TestCapacityMeasuresRecordsAndRaisesQuotas(t *testing.T) {
	in := startIncident(t)
	run := func(args ...string) result { return kvclientWithEnv(in.env, "", args...) }
	require.Equal(t, exitOK, run("settings", "set", "inbox_records=2000", "inbox_bytes=8TiB", "inbox_entities=1500").code)
	require.False(t, fitFor(t, in.env).Measured)

	items := make([]client.BatchItem, minSample)
	for i := range items {
		items[i].Message = client.Message{Key: fmt.Sprintf("%0500d", i), Entity: fmt.Sprint(i), Sequence: 1}
	}
	for _, r := range in.client.Consumer("orders").ProcessBatch(t.Context(), items) {
		require.NoError(t, r.Err)
	}
	fit := fitFor(t, in.env)
	require.True(t, fit.Measured)
	require.InDelta(t, 820, fit.RecordBytes, 40)
	require.Contains(t, run("capacity").stdout, "inbox_entities fills first")
	require.Equal(t, exitLimit, run("capacity", "--apply", "--rate=1M/s").code)
	require.Equal(t, exitLimit, run("capacity", "--apply", "--http-rate=1M/s").code)
	require.Regexp(t, `\ninbox_records +2000 `, run("settings").stdout)

	fit = fitFor(t, in.env, "--apply")
	require.True(t, fit.Applied)
	settings := run("settings").stdout
	for _, name := range []string{"inbox_records", "inbox_entities"} {
		require.Greater(t, fit.Settings[name], uint64(2000))
		require.Regexp(t, fmt.Sprintf(`\n%s +%d `, name, fit.Settings[name]), settings)
	}
	require.Regexp(t, fmt.Sprintf(`\ninbox_bytes +%d `, uint64(8<<40)), settings)
}

func TestCapacityIgnoresABenchmarksRecords(t *testing.T) {
	in := startIncident(t)
	r := kvclientWithEnv(in.env, "", "bench", "inbox", "--ops", fmt.Sprint(2*minSample), "--warm-up=0s", "--keys=10")
	require.Equal(t, exitOK, r.code, r.stderr)
	require.False(t, fitFor(t, in.env).Measured)
	require.False(t, fitFor(t, in.env, "--apply").Measured)
}

func TestPlanMatchesRecordsOfAuthenticatedTransactions(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	token := filepath.Join(t.TempDir(), "root.token")
	r := kvclient("", "auth", "enable", "--save-token", token, "--endpoints", endpoints[0], "--timeout=1m")
	require.Equal(t, exitOK, r.code, r.stderr)
	c, err := client.Open(t.Context(), client.WithEndpoints(endpoints...), client.WithTokenFile(token))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(context.Background()) })

	var before uint64
	for i, shape := range []struct{ keys, size int }{{3, 54}, {1, 10}, {20, 200}, {0, 0}} {
		txn, flags := c.Txn(), []string{"--rate=10/s"}
		for k := range shape.keys {
			txn.Then(client.OpIncrement(fmt.Sprintf("%0*d", shape.size, k), 1_000_000))
		}
		_, err := c.Consumer("payments").Process(t.Context(), client.Message{Key: fmt.Sprintf("%036d", i), Body: []byte("b")}, txn)
		require.NoError(t, err)
		stats, err := c.Inbox().Stats(t.Context())
		require.NoError(t, err)
		measured := float64(stats.GetBytes() - before)
		before = stats.GetBytes()

		if shape.keys > 0 {
			flags = append(flags, fmt.Sprint("--txn-keys=", shape.keys), fmt.Sprint("--txn-key-size=", shape.size))
		}
		p := planFor(t, flags...)
		t.Logf("%+v: measured %v bytes, planned %v", shape, measured, p.RecordBytes)
		require.Less(t, measured*p.Records, 0.8*float64(p.Settings["inbox_bytes"]))
		require.InEpsilon(t, measured, p.RecordBytes, 0.06)
	}
}

func TestCapacityReadsLimitsAndRequiresPermissionsAndEveryMember(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := t.TempDir()
	c := clustertest.Start(t, localcluster.Config{DataDir: filepath.Join(dir, "data"), Env: []string{"GOMEMLIMIT=600MiB"},
		Flags:     append(clustertest.Steady(), "--setting=inbox_records=1000"),
		NodeFlags: map[string][]string{"n2": {"--backup-dir=" + filepath.Join(dir, "backups"), "--backup-keep=1"}}})
	env := []string{"KVCLIENT_ENDPOINTS=" + strings.Join(c.Endpoints(), ","), "KVCLIENT_TIMEOUT=1m"}
	token := filepath.Join(dir, "root.token")
	r := kvclientWithEnv(env, "", "auth", "enable", "--save-token", token)
	require.Equal(t, exitOK, r.code, r.stderr)
	require.Equal(t, exitNotAllowed, kvclientWithEnv(env, "", "capacity", "--apply").code)

	env = append(env, "KVCLIENT_TOKEN_FILE="+token)
	fit := fitFor(t, env)
	require.EqualValues(t, 600<<20, fit.Members[0].Memory)
	require.Zero(t, fit.Members[0].Backups)
	require.NotZero(t, fit.Members[1].Backups)

	monitor := filepath.Join(dir, "monitor.token")
	for _, command := range []string{"role set watch --monitor", "user set m watch", "token create m --save-token " + monitor} {
		require.Equal(t, exitOK, kvclientWithEnv(env, "", strings.Fields(command)...).code, command)
	}
	require.Eventually(t, func() bool { // a follower may not know the token yet
		return kvclientWithEnv(env, "", "capacity", "--token-file", monitor).code == exitOK
	}, clustertest.ReadyTimeout, 50*time.Millisecond)
	require.Equal(t, exitNotAllowed, kvclientWithEnv(env, "", "capacity", "--apply", "--token-file", monitor).code)

	leader, _, err := c.Leader(t.Context())
	require.NoError(t, err)
	follower := c.Node("n1")
	if leader == follower {
		follower = c.Node("n2")
	}
	_, err = follower.Kill(t.Context())
	require.NoError(t, err)
	r = kvclientWithEnv(env, "", "capacity", "--apply")
	require.Equal(t, exitDegraded, r.code, r.stderr)
	require.Contains(t, r.stderr, follower.ID()+" is unreachable")
	require.Regexp(t, `\ninbox_records +1000 `, kvclientWithEnv(env, "", "settings").stdout)
}
