package archive

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/sys/inventory"
)

func TestWriteDoesNotRecreateAMovedDirectory(t *testing.T) {
	for _, earlierWrites := range []int{0, 1} {
		var files inventory.Files
		t.Cleanup(files.Clear)
		parent := filepath.Join(t.TempDir(), "raft")
		require.NoError(t, os.Mkdir(parent, 0o700))
		s, err := openStore(parent, Options{Files: &files})
		require.NoError(t, err)
		for range earlierWrites {
			require.NoError(t, s.catalog.write((*writer).commit))
			t.Cleanup(func() { _ = s.catalog.list()[0].close() }) // A failed store does not close it.
		}
		require.NoError(t, os.Rename(parent, parent+".moved"))
		require.Error(t, s.catalog.write((*writer).commit))
		require.NoDirExists(t, parent)
	}
}
