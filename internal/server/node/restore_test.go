package node

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// keyedIncrement returns a request that increments "n" once per idempotency key.
func keyedIncrement(key string) *kvoncev1.ProcessKeyedRequest {
	op := &kvoncev1.Op{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: []byte("n"), Delta: 1}}}
	return &kvoncev1.ProcessKeyedRequest{Call: &kvoncev1.InboxCall{Consumer: []byte("\x00POST"), MessageKey: []byte(key), Kind: &kvoncev1.InboxCall_Process{
		Process: &kvoncev1.Process{Delivery: &kvoncev1.Delivery{Fingerprint: []byte("x")}, Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{op}}, RecordFailed: true}}}}
}

// backup returns a backup taken from the node. It retries, because the leader may be changing.
func (m *netNode) backup(t *testing.T) []byte {
	t.Helper()
	var file bytes.Buffer
	require.Eventually(t, func() bool {
		file.Reset()
		return m.node.Service().SaveSnapshot(testContext(t), &kvoncev1.SaveSnapshotRequest{}, &file) == nil
	}, testTimeout, 20*time.Millisecond)
	return file.Bytes()
}

func contentsOf(t *testing.T, file []byte) *fsm.Contents {
	t.Helper()
	c, _, err := backup.Inspect(bytes.NewReader(file))
	require.NoError(t, err)
	return c
}

// restore creates the data directories of an unstarted cluster from a backup.
func (c *netCluster) restore(file []byte, token string) (s *fsm.State) {
	c.t.Helper()
	for _, m := range c.nodes {
		next, err := Restore(bytes.NewReader(file), m.config, datadir.RestoreOptions{Token: token})
		require.NoError(c.t, err)
		if s != nil {
			require.Equal(c.t, s.Digest(), next.Digest(), "all nodes restore the same state")
		}
		s = next.State
	}
	return s
}

// A backup is taken during writes and restored into a cluster of a different size. When all
// requests are retried on the restored cluster, each takes effect exactly once.
func TestG1BackupUnderLoadPreservesDeduplication(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old := newNetCluster(t, 1)
	old.start(old.nodes...)
	old.ready(old.nodes...)
	var sent atomic.Int64
	var wg sync.WaitGroup
	halfway, saved := make(chan struct{}), make(chan struct{})
	for range 4 {
		wg.Go(func() {
			for more := 20; more > 0; {
				n := sent.Add(1)
				if n == 100 {
					close(halfway)
				}
				if out := old.nodes[0].node.Service().Process(t.Context(), keyedIncrement(fmt.Sprint(n))); out.Code != kvoncev1.Code_OK {
					t.Errorf("%v", out)
				}
				select {
				case <-saved:
					more--
				default:
				}
			}
		})
	}
	<-halfway
	file := old.nodes[0].backup(t)
	close(saved)
	wg.Wait()
	require.NoError(t, old.halt(old.nodes[0]))

	c := newNetCluster(t, 3)
	for _, m := range c.nodes {
		m.config.ClusterName = "other"
	}
	c.restore(file, "")
	c.start(c.nodes...)
	c.ready(c.nodes...)
	for _, m := range c.nodes {
		require.Equal(t, contentsOf(t, file).DataDigest, contentsOf(t, m.backup(t)).DataDigest)
	}
	for n := range sent.Load() {
		out := c.nodes[n%3].node.Service().Process(t.Context(), keyedIncrement(fmt.Sprint(n+1)))
		require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
	}
	require.Equal(t, fmt.Sprint(sent.Load()), string(c.call(memcluster.Get("n")).GetRead().Kvs[0].Value))
}

// A client switches to a restored cluster that replaces the client's original cluster. It does not
// switch to a copy that was restored under another name.
func TestG10ClientFollowsRestoredClusterButNotCopy(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for _, name := range []string{"test", "copy"} {
		t.Run(name, func(t *testing.T) { testClientOfTheOldCluster(t, name) })
	}
}

func testClientOfTheOldCluster(t *testing.T, name string) {
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	k := c.open()
	_, err := k.Increment(testContext(t), "n", 1)
	require.NoError(t, err)
	file := m.backup(t)
	_, err = k.Increment(testContext(t), "n", 1)
	require.NoError(t, err)
	require.NoError(t, c.halt(m))
	require.NoError(t, os.RemoveAll(m.config.DataDir))
	m.config.ClusterName = name
	c.restore(file, "")
	c.start(m)
	c.ready(m)
	if name != "test" {
		_, err = k.Increment(testContext(t), "n", 1)
		require.ErrorIs(t, err, client.ErrWrongCluster)
		k = c.open()
	}
	n, err := k.Increment(testContext(t), "n", 1)
	require.NoError(t, err)
	require.EqualValues(t, 2, n.Value)
}

// As in any cluster, the members of a restored cluster pin each other's directory ids. A member
// that lost its directory cannot rejoin by restoring the same backup.
func TestG2WipedNodeCannotRejoinRestoredCluster(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old := newNetCluster(t, 1)
	old.start(old.nodes...)
	old.ready(old.nodes...)
	file := old.nodes[0].backup(t)
	c := newNetCluster(t, 3)
	s := c.restore(file, "")
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Eventually(t, func() bool {
		_, known := c.leaderNode().node.replica.Load().View().Node("n3")
		return known
	}, testTimeout, 20*time.Millisecond)
	m := c.nodes[2]
	require.NoError(t, c.halt(m))
	require.NoError(t, os.RemoveAll(m.config.DataDir))
	c.start(m)
	err := <-m.ended
	m.stop = nil
	require.ErrorContains(t, err, "under a new id")
	require.NotContains(t, err.Error(), "restore", "that advice would lose writes")
	require.NoError(t, os.RemoveAll(m.config.DataDir))
	again, err := Restore(bytes.NewReader(file), m.config, datadir.RestoreOptions{})
	require.NoError(t, err)
	require.Equal(t, s.ClusterID(), again.ClusterID())
	c.start(m)
	c.requireExit(m, "cannot be restored a second time")
}

func TestRestoreValidatesInputAndDerivesClusterID(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	file := m.backup(t)
	_, err := Restore(bytes.NewReader(file), m.config, datadir.RestoreOptions{})
	require.ErrorContains(t, err, "already contains node data")
	conf := m.config
	conf.DataDir = filepath.Join(t.TempDir(), "new")
	_, err = Restore(bytes.NewReader(file[:len(file)-1]), conf, datadir.RestoreOptions{})
	require.ErrorContains(t, err, "truncated")
	require.NoDirExists(t, conf.DataDir, "a failed restore leaves no data directory")
	require.Equal(t, ExitUsage, ExitCode(func() error {
		conf := conf
		conf.ID = "n9"
		_, err := Restore(strings.NewReader(""), conf, datadir.RestoreOptions{})
		return err
	}()))

	// Changing any restore parameter yields a different cluster id.
	seen := map[fsm.ID]bool{}
	for i, change := range []func(*Config) string{
		func(*Config) string { return "" },
		func(*Config) string { return "second try" },
		func(c *Config) string { c.ClusterName = "staging"; return "" },
		func(c *Config) string { c.InitialCluster = []Peer{{ID: "n1", RaftAddress: "10.0.0.1:4201"}}; return "" },
		func(c *Config) string {
			c.InitialCluster = append([]Peer{{ID: "n2", RaftAddress: "10.0.0.2:4201"}}, c.InitialCluster...)
			return ""
		},
	} {
		conf := conf
		conf.DataDir = filepath.Join(t.TempDir(), "data")
		s, err := Restore(bytes.NewReader(file), conf, datadir.RestoreOptions{Token: change(&conf)})
		require.NoError(t, err)
		seen[s.ClusterID()] = true
		require.Len(t, seen, i+1)
	}
}

// Like any other cluster, a restored cluster supports new members, snapshots and restarts. Its log
// continues from the index of the backup.
func TestRestoredClusterAcceptsNewMembers(t *testing.T) {
	t.Parallel()
	old := newNetCluster(t, 1)
	old.start(old.nodes...)
	old.ready(old.nodes...)
	require.Equal(t, kvoncev1.Code_OK, old.call(memcluster.Put("k", "v")).Code)
	file := old.nodes[0].backup(t)
	c := newNetCluster(t, 1)
	s := c.restore(file, "")
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	joined := c.replacement("n2")
	c.start(joined)
	require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n2", joined.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
	c.ready(joined)
	promote(t, k, "n2")
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("l", "w")).Code)
	for _, m := range c.nodes {
		require.NoError(t, m.node.replica.Load().Snapshot(testContext(t)))
		require.NoError(t, c.halt(m))
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	for key, value := range map[string]string{"k": "v", "l": "w"} {
		require.Equal(t, value, string(c.call(memcluster.Get(key)).GetRead().Kvs[0].Value))
	}
	for _, m := range c.nodes {
		v := m.node.replica.Load().View()
		require.Equal(t, s.ClusterID(), v.ClusterID())
		require.Greater(t, v.Index(), s.Index())
	}
}

func TestRefreshedAndKeptTTLsSurviveARestore(t *testing.T) {
	t.Parallel()
	old := newNetCluster(t, 1)
	old.start(old.nodes...)
	old.ready(old.nodes...)
	old.mustPut("k", "1")
	k, ctx := old.open(), testContext(t)
	_, err := k.Refresh(ctx, "k", time.Hour)
	require.NoError(t, err)
	_, err = k.Put(ctx, "k", []byte("2"), client.KeepTTL())
	require.NoError(t, err)

	restored := newNetCluster(t, 1)
	restored.restore(old.nodes[0].backup(t), "")
	restored.start(restored.nodes...)
	got, err := restored.open().Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, []any{"2", uint64(2)}, []any{string(got.Value), got.Version})
	require.InDelta(t, time.Hour, got.TTL, float64(5*time.Minute))
}
