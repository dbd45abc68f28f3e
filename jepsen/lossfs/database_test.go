//go:build linux

package lossfs_test

import (
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Synced bbolt transactions survive a power cut, and unsynced ones are lost.
func TestPowerCutDiscardsUnsyncedTransactions(t *testing.T) {
	v, _, dir := mount(t)
	path := filepath.Join(dir, "db")
	d := open(t, path, database)
	for _, key := range []string{"a", "b"} {
		require.Equal(t, "ok", d.do("put", key, "synced"))
		require.Equal(t, "synced", d.do("get", key), "a mapped page reflects the write")
	}
	d.kill()
	require.NoError(t, v.PowerCut(nil))

	d = open(t, path, databaseNoSync)
	require.Equal(t, "synced", d.do("get", "a"))
	require.Equal(t, "ok", d.do("put", "a", "unsynced"))
	require.Equal(t, "ok", d.do("put", "c", "unsynced"))
	require.Equal(t, "unsynced", d.do("get", "a"))
	d.kill()

	d = open(t, path, databaseNoSync)
	require.Equal(t, "unsynced", d.do("get", "a"), "killing the process loses no data")
	d.kill()
	require.NoError(t, v.PowerCut(nil))
	require.NotZero(t, v.Counters().LostBytes)

	d = open(t, path, database)
	require.Equal(t, "synced", d.do("get", "a"))
	require.Equal(t, "synced", d.do("get", "b"))
	require.Empty(t, d.do("get", "c"))
}

// A transaction returns an error if its fdatasync fails.
func TestDatabaseSeesFailedSync(t *testing.T) {
	v, _, dir := mount(t)
	d := open(t, filepath.Join(dir, "db"), database)
	require.Equal(t, "ok", d.do("put", "a", "1"))
	v.FailSync(syscall.EIO)
	require.Equal(t, syscall.EIO.Error(), d.do("put", "a", "2"))
}

// A slow disk delays transactions but does not fail them. Each transaction syncs twice: first its
// data pages, then its meta page.
func TestDatabaseWorksOnSlowDisk(t *testing.T) {
	const delay = 100 * time.Millisecond
	v, _, dir := mount(t)
	d := open(t, filepath.Join(dir, "db"), database)
	require.Equal(t, "ok", d.do("put", "a", "1"))
	v.DelaySync(delay)
	start := time.Now()
	require.Equal(t, "ok", d.do("put", "a", "2"))
	require.GreaterOrEqual(t, time.Since(start), 2*delay)
	v.DelaySync(0)
	require.Equal(t, "2", d.do("get", "a"))
}

// Transactions fail while the disk is full, and succeed again once there is space.
func TestDatabaseRecoversFromFullDisk(t *testing.T) {
	v, _, dir := mount(t)
	path := filepath.Join(dir, "db")
	d := open(t, path, database)
	require.Equal(t, "ok", d.do("put", "a", "1"))
	v.FailWrites(syscall.ENOSPC)
	require.Contains(t, d.do("put", "a", "2"), syscall.ENOSPC.Error())
	v.FailWrites(0)
	require.Equal(t, "1", d.do("get", "a"))
	require.Equal(t, "ok", d.do("put", "b", "2"))
	d.kill()
	require.NoError(t, v.PowerCut(nil))
	d = open(t, path, database)
	require.Equal(t, "1", d.do("get", "a"))
	require.Equal(t, "2", d.do("get", "b"))
}

// A memory mapping shows every successful write. The data of a failed write disappears from the
// mapping shortly after the write fails.
func TestMemoryMappingShowsOnlySuccessfulWrites(t *testing.T) {
	v, _, dir := mount(t)
	path := filepath.Join(dir, "a")
	create(t, path, "--------", true)
	m := open(t, path, mapping)
	require.Equal(t, "--------", m.do("look"))
	require.Equal(t, "<nil>", m.do("write", "1234"))
	require.Equal(t, "1234----", m.do("look"))
	v.FailWrites(syscall.ENOSPC)
	require.Contains(t, m.do("write", "5678"), syscall.ENOSPC.Error())
	require.Eventually(t, func() bool { return m.do("look") == "1234----" }, time.Minute, time.Millisecond)
}
