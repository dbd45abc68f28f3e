package journal

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/lossfs"
)

func TestJournalIsDurableAfterReopening(t *testing.T) {
	const childEnv = "JOURNAL_TEST_OPEN"
	if path := os.Getenv(childEnv); path != "" {
		j, err := Open(path)
		require.NoError(t, err)
		require.NoError(t, j.Close())
		return
	}
	dir := t.TempDir()
	disk, err := lossfs.Mount(t.TempDir(), dir)
	if errors.Is(err, lossfs.ErrNoFUSE) {
		t.Skip(err)
	}
	require.NoError(t, err)
	defer func() { require.NoError(t, disk.Unmount()) }()
	path := filepath.Join(dir, "journal")
	// Open the journal in a child process, because the process that serves lossfs cannot memory-map
	// files on that file system.
	reopen := func() {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), childEnv+"="+path)
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	content := func() []byte {
		b, err := os.ReadFile(path)
		require.NoError(t, err)
		return b
	}
	reopen()

	// Put the file in a state where its meta pages are in the page cache but not on disk.
	meta := content()[:2*os.Getpagesize()]
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(make([]byte, len(meta)), 0)
	require.NoError(t, errors.Join(err, f.Sync()))
	_, err = f.WriteAt(meta, 0)
	require.NoError(t, err)
	disk.FailSync(syscall.EIO)
	require.ErrorIs(t, f.Sync(), syscall.EIO)
	require.NoError(t, f.Close())

	reopen()
	cached := content()
	require.NoError(t, disk.PowerCut(nil))
	require.True(t, bytes.Equal(cached, content()), "the journal used pages that were not on disk")
}
