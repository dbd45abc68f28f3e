package archive

import (
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// restartObserved restarts an archive of 5 messages, and calls observe before each file operation.
// It returns the fixture with its store closed.
func restartObserved(t *testing.T, observe func(*memFS, errorfs.Op)) *fixture {
	files := newFS(t)
	fs, inject := injectable(files)
	f := newFixture(t, fs)
	f.fill(0, 5)
	require.NoError(t, f.reopen()) // leaves nothing to compact
	require.NoError(t, f.store.Close())
	var observing sync.Mutex
	inject.Store(new(func(op errorfs.Op) error {
		observing.Lock()
		defer observing.Unlock()
		observe(files, op)
		return nil
	}))
	require.NoError(t, f.reopen())
	require.NoError(t, f.store.Close())
	return f
}

func TestArchiveCanBeRecoveredAfterAKillDuringStartup(t *testing.T) {
	t.Parallel()
	var kills []*memFS
	f := restartObserved(t, func(files *memFS, op errorfs.Op) {
		if op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpRemove {
			kills = append(kills, files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))}))
		}
	})
	require.NotEmpty(t, kills)
	for i, files := range kills {
		f.fs = files
		require.NoError(t, f.reopen(), "kill %d", i)
		require.NoError(t, f.store.disk.makeDir("recovered"))
		require.NoError(t, f.store.CloneFor("recovered", [16]byte{}, stateOf(f.state)), "kill %d", i)
		clone, err := openStore("recovered", Options{FS: files})
		require.NoError(t, err)
		f.state.UseArchive(clone)
		require.True(t, f.requireNeverNew(5))
		require.NoError(t, clone.Close())
	}
}

// A power cut could otherwise keep the marker, and lose the manifest that it names.
func TestManifestIsDurableBeforeItsMarker(t *testing.T) {
	t.Parallel()
	durable := map[string]bool{}
	restartObserved(t, func(files *memFS, op errorfs.Op) {
		if _, number, isMarker := strings.Cut(op.Path, ".MANIFEST-"); isMarker && op.Kind == errorfs.OpCreate {
			manifest := files.PathJoin(files.PathDir(op.Path), "MANIFEST-"+number)
			_, err := files.CrashClone(vfs.CrashCloneCfg{}).Stat(manifest)
			durable[manifest] = err == nil
		}
	})
	require.NotEmpty(t, durable)
	for manifest, survives := range durable {
		require.True(t, survives, manifest)
	}
}
