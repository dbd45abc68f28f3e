//go:build linux

package fault_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/jepsen/fault"
)

// ReadOnStart omits the pages of deleted log entries, and all snapshots except the newest.
func TestReadOnStartOmitsDeletedEntriesAndOldSnapshots(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"2-9-1700000000002", "2-10-1700000000001", "2-11-1700000000003.tmp", "1-50-1700000000000"} {
		snapshot := filepath.Join(dir, "raft", "snapshots", name)
		require.NoError(t, os.MkdirAll(snapshot, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(snapshot, "state.bin"), []byte("state"), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(snapshot, "meta.json"), []byte("{}"), 0o600))
	}
	log := filepath.Join(dir, "raft", "raft.db")
	old, kept := bytes.Repeat([]byte("old"), 50_000), bytes.Repeat([]byte("kept"), 5_000)
	fill(t, log, old, kept)

	files, err := fault.ReadOnStart(dir)
	require.NoError(t, err)
	require.Len(t, files, 3)
	require.Equal(t, log, files[0].Name)
	contents, err := os.ReadFile(log)
	require.NoError(t, err)
	require.Contains(t, string(contents), string(old), "the deleted value must still be in the file")
	var read []byte
	for _, p := range files[0].Parts {
		read = append(read, contents[p.From:p.To]...)
	}
	require.Equal(t, "2"+string(kept), string(read))
	newest := filepath.Join(dir, "raft", "snapshots", "2-10-1700000000001")
	require.Equal(t, fault.File{Name: filepath.Join(newest, "state.bin"), Parts: []fault.Part{{From: 0, To: 5}}}, files[1])
	require.Equal(t, fault.File{Name: filepath.Join(newest, "meta.json"), Parts: []fault.Part{{From: 0, To: 2}}}, files[2])
}

// fill writes two values and deletes the first one.
func fill(t *testing.T, file string, old, kept []byte) {
	t.Helper()
	db, err := bbolt.Open(file, 0o600, &bbolt.Options{NoFreelistSync: true})
	require.NoError(t, err)
	change := func(f func(b *bbolt.Bucket) error) {
		require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists([]byte("logs"))
			require.NoError(t, err)
			return f(b)
		}))
	}
	change(func(b *bbolt.Bucket) error { return b.Put([]byte("1"), old) })
	change(func(b *bbolt.Bucket) error { return b.Put([]byte("2"), kept) })
	change(func(b *bbolt.Bucket) error { return b.Delete([]byte("1")) })
	require.NoError(t, db.Close())
}

// For a WAL, ReadOnStart omits deleted entries and the unused space after the last entry.
func TestReadOnStartOmitsUnusedWALSpace(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "raft"), 0o700))
	fill(t, filepath.Join(dir, "raft", "raft.db"), []byte("a"), nil)
	w, err := raftguard.CreateWAL(filepath.Join(dir, "raft", "wal"))
	require.NoError(t, err)
	for i, data := range []string{"old", "kept", "kept too"} {
		require.NoError(t, w.StoreLog(&raft.Log{Index: uint64(i + 1), Data: []byte(data)}))
	}
	require.NoError(t, w.DeleteRange(1, 1))
	require.NoError(t, w.Close())

	files, err := fault.ReadOnStart(dir)
	require.NoError(t, err)
	require.Len(t, files, 1)
	contents, err := os.ReadFile(files[0].Name)
	require.NoError(t, err)
	require.Len(t, files[0].Parts, 2)
	for i, data := range []string{"kept", "kept too"} {
		p := files[0].Parts[i]
		require.Contains(t, string(contents[p.From:p.To]), data)
		require.Less(t, p.To-p.From, 64)
	}
}
