//go:build unix

package shipping

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// copiedHome returns the Home of a data directory that was copied file by file.
func copiedHome(t *testing.T) *Home {
	original, clone := t.TempDir(), t.TempDir()
	require.NoError(t, OpenHome(filepath.Join(original, "home"), "a:1").save())
	require.NoError(t, os.CopyFS(clone, os.DirFS(original)))
	return OpenHome(filepath.Join(clone, "home"), "a:1")
}

func TestHomeDetectsACopyUntilItIsConfirmed(t *testing.T) {
	h := copiedHome(t)
	require.NoError(t, h.save())
	require.True(t, OpenHome(h.file, "a:1").copied(), "a restart confirms nothing")
	h.confirm()
	require.NoError(t, h.save())
	require.False(t, OpenHome(h.file, "a:1").copied())
	require.True(t, OpenHome(h.file, "b:1").copied(), "a clone of the disk at another address")
	require.False(t, OpenHome(h.file+".missing", "a:1").copied())
}

// restartAsCopies stops all shippers, as if the original had stopped, and gives some nodes copied
// data directories.
func (r *rig) restartAsCopies(copies ...*memcluster.Node) {
	r.homes = map[string]*Home{}
	for _, m := range copies {
		r.homes[m.ID] = copiedHome(r.t)
	}
	for _, m := range r.Nodes {
		r.stops[m]()
	}
	r.ship(r.Nodes...)
}

func (r *rig) awaitNoCopies() {
	r.within(time.Minute, "no node reports a copy", func() bool {
		return !slices.ContainsFunc(r.Nodes, func(m *memcluster.Node) bool { return r.shippers[m].Status().Copied })
	})
}

func TestCopyOfAStoppedClusterPrunesNothingUntilItIsConfirmed(t *testing.T) {
	slow.Lengthy(t)
	withBackup(t, func(t *testing.T, r *rig) {
		r.writeFor(3 * time.Second)
		before := r.names("base/", "log/")
		r.retention = 5 * time.Second
		r.restartAsCopies(r.Nodes...)
		r.writeFor(2*disputeDelay + 2*quietDelay)
		require.Subset(t, r.names("base/", "log/"), before)

		_, err := r.shippers[r.Leader()].Resume(t.Context())
		require.NoError(t, err)
		r.awaitNoCopies()
		r.within(time.Minute, "the first base is pruned", func() bool { return !slices.Contains(r.names("base/"), before[0]) })
	})
}

func TestMovedMemberNeedsNoConfirmation(t *testing.T) {
	withBackup(t, func(_ *testing.T, r *rig) {
		r.restartAsCopies(r.Nodes[0])
		r.awaitNoCopies()
	})
}

func TestCopyWithAnEmptyStoreNeedsNoConfirmation(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		for _, m := range r.Nodes {
			r.stops[m]()
		}
		require.NoError(t, r.store.Delete(t.Context(), r.names("base/", "log/")...))
		r.restartAsCopies(r.Nodes...)
		r.awaitNoCopies()
	})
}

func TestFailedReadOfTheHomeNeedsNoConfirmation(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.writeFor(3 * time.Second)
		r.homes = map[string]*Home{}
		for _, m := range r.Nodes {
			r.stops[m]()
			file := filepath.Join(t.TempDir(), "home")
			require.NoError(t, os.Mkdir(file, 0o700)) // reading it fails
			r.homes[m.ID] = OpenHome(file, "a:1")
			require.True(t, r.homes[m.ID].copied(), "a failed read must not permit pruning")
			require.NoError(t, os.Remove(file))
			require.NoError(t, OpenHome(file, "a:1").save())
		}
		r.ship(r.Nodes...)
		r.awaitNoCopies()
	})
}
