package raftguard

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestOpenBolt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "raft.db")
		s, err := OpenBolt(path)
		require.NoError(t, err)
		require.NoError(t, s.StoreLog(&raft.Log{Index: 1, Term: 1}))
		start := time.Now()
		_, err = OpenBolt(path)
		require.ErrorIs(t, err, errInUse)
		require.ErrorContains(t, err, "data directory in use by another process")
		require.Less(t, time.Since(start), 3*boltTimeout, "by default bbolt waits forever")
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Equal(t, fs.FileMode(0o600), info.Mode().Perm())
		require.Less(t, info.Size(), int64(boltMmapSize), "the map is address space, not disk")
		require.NoError(t, s.Close())
		s, err = OpenBolt(path)
		require.NoError(t, err)
		last, err := s.LastIndex()
		require.NoError(t, err)
		require.Equal(t, uint64(1), last)
		require.NoError(t, s.Close())
	})
}

func TestConfig(t *testing.T) {
	base := testConfig("a", time.Second)
	base.PreVoteDisabled, base.MaxAppendEntries = true, 500
	c, err := Config(base)
	require.NoError(t, err)
	require.True(t, c.BatchApplyCh)
	require.False(t, c.ShutdownOnRemove)
	require.True(t, c.NoLegacyTelemetry)
	require.False(t, c.PreVoteDisabled)
	require.True(t, c.NoSnapshotRestoreOnStart)
	require.Equal(t, 64, c.MaxAppendEntries)
	require.True(t, base.ShutdownOnRemove, "the base config is not modified")

	base.NotifyCh = make(chan bool)
	_, err = Config(base)
	require.ErrorIs(t, err, errUnbuffered)
	base.NotifyCh = NewNotify().Chan()
	_, err = Config(base)
	require.NoError(t, err)
	base.LeaderLeaseTimeout = 2 * base.HeartbeatTimeout
	_, err = Config(base)
	require.ErrorContains(t, err, "LeaderLeaseTimeout")
}
