package raftguard

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The process may crash during or after the append that fills a segment, before the next segment is
// added to the list.
func TestWALAcceptsAppendsAfterCrashWithFullSegment(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for name, c := range map[string]struct {
		entries   uint64 // the last entry fills the segment
		cut       int    // trailing bytes of the last append that were lost
		surviving uint64
	}{
		"intact":          {4, 0, 4},
		"torn":            {4, 12, 3},
		"only entry torn": {1, 12, 0},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "wal")
			w, err := CreateWAL(dir)
			require.NoError(t, err)
			list, err := segments{dir}.Load("")
			require.NoError(t, err)
			entry := func(i uint64) *raft.Log {
				return &raft.Log{Index: i, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, segmentSize/int(c.entries))}
			}
			for i := range c.entries {
				require.NoError(t, w.StoreLog(entry(i+1)))
			}
			require.NoError(t, w.Close())
			require.NoError(t, segments{dir}.CommitState(list))
			if c.cut > 0 {
				zeroTail(t, filepath.Join(dir, segment.FileName(list.Segments[0])), c.cut)
				require.NoError(t, os.WriteFile(filepath.Join(dir, endFile), encodeMark(c.surviving), 0o600))
			}

			for next := c.surviving + 1; next <= c.surviving+2; next++ {
				w, err = OpenWAL(dir)
				require.NoError(t, err)
				last, err := w.LastIndex()
				require.NoError(t, err)
				require.Equal(t, next-1, last)
				require.NoError(t, w.StoreLog(&raft.Log{Index: next, Term: 2}))
				for i := range c.surviving {
					var l raft.Log
					require.NoError(t, w.GetLog(i+1, &l))
					require.True(t, bytes.Equal(entry(i+1).Data, l.Data), "entry %d", i+1)
				}
				require.NoError(t, w.Close())
			}
		})
	}
}

// zeroTail zeroes the last n written bytes of a file, to simulate a torn write.
func zeroTail(t *testing.T, name string, n int) {
	b, err := os.ReadFile(name)
	require.NoError(t, err)
	end := len(bytes.TrimRight(b, "\x00"))
	clear(b[end-n : end])
	require.NoError(t, os.WriteFile(name, b, 0o600))
}
