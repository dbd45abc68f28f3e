package raftguard

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/sys/inventory"
)

func TestLogThatIsOverwrittenInPlaceIsLost(t *testing.T) {
	for _, pattern := range []string{"*.wal", segmentsFile} {
		for name, kept := range map[string]int{"older copy": 1, "truncated": 0} {
			t.Run(pattern+" "+name, func(t *testing.T) {
				var files inventory.Files
				defer files.Clear()
				dir := filepath.Join(t.TempDir(), "wal")
				w, err := CreateWAL(dir)
				require.NoError(t, err)
				require.NoError(t, w.Close())
				w, err = OpenTrackedWAL(dir, &files)
				require.NoError(t, err)
				defer func() { require.NoError(t, w.Close()) }()
				require.NoError(t, w.StoreLog(&raft.Log{Index: 1}))
				paths, err := filepath.Glob(filepath.Join(dir, pattern))
				require.NoError(t, err)
				older, err := os.ReadFile(paths[0])
				require.NoError(t, err)
				require.NoError(t, w.StoreLog(&raft.Log{Index: 2}))
				require.NoError(t, w.DeleteRange(1, 1))
				require.NoError(t, files.Check())

				require.NoError(t, os.WriteFile(paths[0], older[:kept*len(older)], 0o600))
				for i := range uint64(3) { // Later appends must not hide the loss.
					require.NoError(t, w.StoreLog(&raft.Log{Index: 3 + i}))
					require.Equal(t, &inventory.LostError{Path: paths[0], Replaced: true}, files.Check())
				}
			})
		}
	}
}
