package datadir

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// putEntry returns a log entry that writes a key.
func putEntry(key, value string) *fsm.Entry {
	put := fsm.Command{Kind: fsm.Put, Op: fsm.Op{Kind: fsm.Put, Key: []byte(key), Value: []byte(value)}}
	return &fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemUnregistered, Command: put.Encode()}}}
}

// appendEntry opens a directory with the given log store, as a starting node does, and appends e.
func appendEntry(t *testing.T, path, store string, e *fsm.Entry) {
	t.Helper()
	d, err := Open(path, "n1", "test")
	require.NoError(t, err)
	stores, err := d.OpenStores(store, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
	require.NoError(t, err)
	last, err := stores.Logs.LastIndex()
	require.NoError(t, err)
	require.NoError(t, stores.Logs.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: e.Encode(nil)}))
	require.NoError(t, d.CloseStores())
	require.NoError(t, d.Close())
}

// founderDir creates the data directory of node n1, which is one of three founders. Its log holds
// the genesis entry.
func founderDir(t *testing.T, store string) string {
	t.Helper()
	d, err := Open(t.TempDir(), "n1", "test")
	require.NoError(t, err)
	require.NoError(t, d.InitLogStore(store))
	require.NoError(t, d.Bootstrap(Members{"n1": d.id.Directory}, []Peer{{"n1", "a:1"}, {"n2", "b:2"}, {"n3", "c:3"}}))
	genesis := fsm.Genesis{ClusterID: fsm.ID{1}, ClusterName: "test", Settings: fsm.DefaultSettings()}
	require.NoError(t, d.SetCluster(genesis.ClusterID))
	require.NoError(t, d.Close())
	appendEntry(t, d.path, "", &fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: genesis}}})
	return d.path
}

// writeAndReplay writes key number n and requires that replaying the log yields keys 0 to n.
func writeAndReplay(t *testing.T, path, store string, n int) {
	t.Helper()
	appendEntry(t, path, store, putEntry(fmt.Sprint("k", n), fmt.Sprint(n)))
	s, err := Recover(path, "n1", false)
	require.NoError(t, err)
	for i := range n + 1 {
		require.Equal(t, fmt.Sprint(i), valueOf(s, fmt.Sprint("k", i)))
	}
}

// A log migration consists of steps that each end with an fsync. This test manually builds the
// directory that a crash between those steps would leave.
func TestLogMigrationSurvivesCrash(t *testing.T) {
	t.Parallel()
	for _, from := range []string{LogInBolt, LogInWAL} {
		t.Run("from "+from, func(t *testing.T) {
			path := founderDir(t, from)
			writeAndReplay(t, path, from, 0)
			dir := RaftPath(path)
			move, to := logToWAL, LogInWAL
			if from == LogInWAL {
				move, to = logToBolt, LogInBolt
			}
			require.NoError(t, os.MkdirAll(filepath.Join(dir, walNew), 0o700), "simulate a partial copy")
			require.NoError(t, move(dir), "simulate a finished copy")
			writeAndReplay(t, path, "", 1)
			require.NoError(t, move(dir))
			writeAndReplay(t, path, to, 2)
			require.NoDirExists(t, filepath.Join(dir, walNew))
		})
	}
}

// A crash right after the new format is recorded leaves the log in both stores. The next start must
// drop the BoltDB copy.
func TestMigratedLogIsRemovedFromBoltDB(t *testing.T) {
	t.Parallel()
	path := founderDir(t, LogInBolt)
	writeAndReplay(t, path, LogInBolt, 0)
	d, err := Open(path, "n1", "test")
	require.NoError(t, err)
	require.NoError(t, logToWAL(d.raft()))
	require.NoError(t, d.setWAL(true))
	require.NoError(t, d.Close())
	writeAndReplay(t, path, "", 1)
	bolt, err := raftguard.OpenBolt(filepath.Join(d.raft(), boltFile))
	require.NoError(t, err)
	first, _, err := raftguard.Bounds(bolt)
	require.NoError(t, err)
	require.Zero(t, first)
	require.NoError(t, bolt.Close())
	writeAndReplay(t, path, "", 2)
}
