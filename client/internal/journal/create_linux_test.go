package journal

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newPaths returns each kind of path at which a journal can be created, in directories of their own.
func newPaths(t *testing.T) []string {
	in := func(name string) string { return filepath.Join(t.TempDir(), name) }
	empty, link := in("empty"), in("link")
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	require.NoError(t, os.Symlink("target", link))
	return []string{in("missing"), empty, link}
}

func TestCreationCanBeRepeatedAfterFullDisk(t *testing.T) {
	// A file size limit stands in for the full disk. It would also affect the files of "go test".
	const childEnv = "JOURNAL_TEST_LIMITED"
	if os.Getenv(childEnv) == "" {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), childEnv+"=1")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	var usual syscall.Rlimit
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &usual))
	for free := uint64(0); free <= 20<<10; free += 4 << 10 {
		for _, path := range newPaths(t) {
			require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: free, Max: usual.Max}))
			_, err := Open(path)
			require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &usual))
			require.ErrorContains(t, err, syscall.EFBIG.Error())

			open(t, path)
			leftovers, err := filepath.Glob(filepath.Join(filepath.Dir(path), "*.tmp"))
			require.NoError(t, err)
			require.Empty(t, leftovers)
		}
	}
}

func TestCreationKeepsEmptyFileAndSymlink(t *testing.T) {
	for _, path := range newPaths(t)[1:] {
		before, err := os.Lstat(path)
		require.NoError(t, err)
		open(t, path)
		after, err := os.Lstat(path)
		require.NoError(t, err)
		require.True(t, os.SameFile(before, after), path)
	}
}

func TestConcurrentCreatorsShareOneJournal(t *testing.T) {
	const creators = 4
	noRoomForSuffix := filepath.Join(t.TempDir(), strings.Repeat("n", 250))
	for _, path := range append(newPaths(t), noRoomForSuffix) {
		var group sync.WaitGroup
		for seq := range uint64(creators) {
			group.Go(func() {
				j, err := Open(path)
				for errors.Is(err, ErrLocked) {
					j, err = Open(path)
				}
				if assert.NoError(t, err) {
					assert.NoError(t, j.Write(func() []Change { return []Change{Sent("", write(seq, "k"))} }))
					assert.NoError(t, j.Close())
				}
			})
		}
		group.Wait()
		s, err := open(t, path).Load()
		require.NoError(t, err)
		require.Len(t, s.Requests, creators, path)
	}
}
