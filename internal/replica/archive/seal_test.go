package archive

import (
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive/filter"
)

func flipBit(t *testing.T, fs vfs.FS, path string) {
	content := readFile(t, fs, path)
	if len(content) == 0 {
		content = []byte{0}
	}
	content[len(content)/4] ^= 1
	writeFile(t, fs, path, content)
}

func TestStartupRejectsAMissingGeneration(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 2)
	older := readFile(t, f.fs, f.store.disk.path(catalogFile))
	f.fill(210, 220)
	list, catalogPath := f.store.catalog.list(), f.store.disk.path(catalogFile)
	require.NoError(t, f.store.Close())
	corruptions := map[string]func(vfs.FS){
		"outdated catalog": func(fs vfs.FS) { writeFile(t, fs, catalogPath, older) },
		"corrupt catalog":  func(fs vfs.FS) { flipBit(t, fs, catalogPath) },
		"another generation": func(fs vfs.FS) {
			require.NoError(t, fs.RemoveAll(list[0].dir))
			_, err := vfs.Clone(fs, fs, list[1].dir, list[0].dir)
			require.NoError(t, err)
		},
	}
	paths := []string{catalogPath, list[0].dir, list[1].dir, list[2].dir, list[0].dir + "/" + sealFile}
	for _, file := range list[0].seal.database {
		paths = append(paths, list[0].dir+"/"+file.name)
	}
	for _, path := range paths {
		corruptions[path] = func(fs vfs.FS) { require.NoError(t, fs.RemoveAll(path)) }
	}
	intact := f.fs
	for name, corruption := range corruptions {
		f.fs = copyOf(t, intact)
		require.NoError(t, f.fs.RemoveAll(f.store.disk.path(stagingDir)))
		corruption(f.fs)
		before := f.names()
		require.ErrorIs(t, f.reopen(), inbox.ErrArchiveCorrupt, name)
		require.ElementsMatch(t, before, f.names(), "nothing is deleted")
	}
	_, err := Open(parent, Options{FS: intact, Owner: [16]byte{1}})
	require.ErrorContains(t, err, "another data directory")
}

// An empty filter has valid blocks, so only its checksum shows that bits were cleared.
func TestClearedFilterBitsAreRebuilt(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 1)
	path := sealed(f.store)[0].dir + "/" + filterFile
	intact := readFile(t, f.fs, path)
	scrub := func() error { return f.store.scrubGenerations(f.state.Inbox().Extent(), noPause) }
	for _, corruption := range []func(){
		func() { require.NoError(t, f.store.disk.replaceFile(path, filter.New(100).Save)) },
		func() { flipBit(t, f.fs, path) },
		func() { require.NoError(t, f.fs.Remove(path)) },
		func() { sealed(f.store)[0].filter.Store(filter.New(100)) },
	} {
		for _, notice := range []func() error{f.reopen, scrub} {
			corruption()
			require.NoError(t, notice())
			f.requireMessages(110)
			require.Equal(t, intact, readFile(t, f.fs, path))
		}
	}
}

func TestScrubChecksTheFilterOfTheOpenGeneration(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 0)
	f.store.catalog.list()[0].filter.Store(filter.New(100))
	require.ErrorContains(t, f.store.QuickScrub(f.state.Inbox().Extent(), noPause), "missing from the filter")
}

func TestScrubVerifiesEverySealedFile(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 1)
	g := sealed(f.store)[0]
	for _, file := range append(g.seal.database, g.seal.self) {
		path := g.dir + "/" + file.name
		intact := readFile(t, f.fs, path)
		flipBit(t, f.fs, path)
		require.ErrorContains(t, f.store.scrubGenerations(f.state.Inbox().Extent(), noPause), "checksum mismatch in "+path)
		writeFile(t, f.fs, path, intact)
	}
}

func TestSealingIsPostponedIfTheDiskFillsUp(t *testing.T) {
	t.Parallel()
	for _, failing := range []string{"table-", "run-", filterFile, sealFile} {
		fs, inject := injectable(newFS(t))
		f := newFixture(t, fs).divide(100)
		f.fill(0, 100)
		before := f.names()
		inject.Store(new(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, failing) {
				return syscall.ENOSPC
			}
			return nil
		}))
		f.compact()
		require.ElementsMatch(t, before, f.names(), failing)
		inject.Store(nil)
		f.compact()
		require.Len(t, sealed(f.store), 1)
		f.requireMessages(100)
	}
}
