package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// After a crash at any step of a recovery, the directory belongs to either the old or the new
// cluster at the next start, and the old cluster's data is intact.
func TestRecoveryIsCompletedAfterACrash(t *testing.T) {
	t.Parallel()
	source := founderDir(t, "")
	appendEntry(t, source, "", putEntry("k", "v"))
	steps := []func(t *testing.T, d *Dir, aside string){
		func(t *testing.T, d *Dir, _ string) {
			s, err := d.survivor(&RecoverOptions{})
			require.NoError(t, err)
			require.NoError(t, d.stageSuccessor(s, &RecoverOptions{}))
			require.NoError(t, d.CloseStores())
		},
		func(t *testing.T, d *Dir, aside string) { require.NoError(t, d.setAside(aside)) },
		func(t *testing.T, d *Dir, _ string) {
			require.NoError(t, os.Rename(filepath.Join(d.path, recoveredDir, raftDir), d.raft()))
		},
	}
	for done := range len(steps) + 1 {
		t.Run(fmt.Sprint(done), func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "n1")
			require.NoError(t, os.CopyFS(dir, os.DirFS(source)))
			d, err := Open(dir, "n1", "test")
			require.NoError(t, err)
			old := d.id
			aside := ""
			for _, step := range steps[:done] {
				step(t, d, aside)
				text, err := os.ReadFile(filepath.Join(dir, recoveredDir, identityFile))
				require.NoError(t, err)
				var next Identity
				require.NoError(t, json.Unmarshal(text, &next))
				aside = fmt.Sprintf("%s%x", beforePrefix, next.Cluster)
			}
			require.NoError(t, d.Close())
			require.NoError(t, os.MkdirAll(filepath.Join(dir, recoveredDir, raftNew), 0o700))
			hasData, err := HasData(dir)
			require.NoError(t, err)
			require.True(t, hasData, "the node must start without --initial-cluster")

			s, err := Recover(dir, "n1", true)
			require.NoError(t, err)
			require.Equal(t, done > 0, s.Alone, "the interrupted recovery is completed")
			s, err = Recover(dir, "n1", true)
			require.NoError(t, err)
			require.True(t, s.Alone)
			require.Equal(t, "v", valueOf(s, "k"))
			require.NoDirExists(t, filepath.Join(dir, recoveredDir))
			kept, err := filepath.Glob(filepath.Join(dir, beforePrefix+"*"))
			require.NoError(t, err)
			require.Len(t, kept, 1)
			before, err := Recover(kept[0], "n1", false)
			require.NoError(t, err)
			require.Equal(t, old.Cluster, ID(before.State.ClusterID()))
			require.Len(t, before.Members, 3)
		})
	}
}

func valueOf(s *Survivor, key string) string {
	kv, _ := s.State.Read([]byte(key))
	return string(kv.Value)
}
