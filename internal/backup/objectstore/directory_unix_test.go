//go:build unix

package objectstore_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

func TestDirectoryIsPrivateAndKeepsNoEmptyDirectories(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "new")
	s := open(t, root)
	put(t, s, "a/b/1")
	for name, mode := range map[string]fs.FileMode{".": 0o700, "a/b": 0o700, "a/b/1": 0o600} {
		info, err := os.Stat(filepath.Join(root, name))
		require.NoError(t, err)
		require.Equal(t, mode, info.Mode().Perm(), name)
	}
	require.Error(t, s.Put(t.Context(), "c/d/1", iotest.ErrReader(io.ErrNoProgress)))
	require.NoError(t, s.Delete(t.Context(), "a/b/1"))
	entries, err := os.ReadDir(root)
	require.NoError(t, err)
	require.Empty(t, entries)
}

func TestDirectoryHidesTemporaryFilesAndRemovesOnlyOldOnes(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	s := open(t, root)
	put(t, s, "a/notes.tmp")
	require.NoError(t, os.Mkdir(filepath.Join(root, "b"), 0o700))
	temporary := filepath.Join(root, "b", "base.0123456789abcdef.tmp")
	require.NoError(t, os.WriteFile(temporary, nil, 0o600))
	require.Equal(t, []string{"a/notes.tmp"}, list(t, s, "", ""))
	require.Equal(t, []string{"a"}, directories(t, s, ""))

	require.NoError(t, s.RemoveIncomplete(t.Context(), "", time.Now().Add(-time.Hour)))
	require.NoError(t, s.RemoveIncomplete(t.Context(), "a/", time.Now().Add(time.Hour)))
	require.FileExists(t, temporary)
	require.NoError(t, s.RemoveIncomplete(t.Context(), "", time.Now().Add(time.Hour)))
	require.NoDirExists(t, filepath.Dir(temporary))
	require.Equal(t, []string{"a/notes.tmp"}, list(t, s, "", ""))
}

func TestDirectoryListsInOrderAndReadsOnlyWhatItNeeds(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	s := open(t, root)
	names := []string{"b-1", "b/1", "b0"} // a slash sorts between the other two characters
	for _, name := range names {
		put(t, s, name)
	}
	for _, dir := range []string{"a", "c"} { // examining these links fails
		require.NoError(t, os.Mkdir(filepath.Join(root, dir), 0o700))
		require.NoError(t, os.Symlink("loop", filepath.Join(root, dir, "loop")))
	}
	require.ErrorIs(t, operations(s)["List"](t.Context()), syscall.ELOOP)
	var listed []string
	for o, err := range s.List(t.Context(), "", "b") {
		require.NoError(t, err)
		if listed = append(listed, o.Name); len(listed) == len(names) {
			break
		}
	}
	require.Equal(t, names, listed)
}

func TestRemovingEmptyDirectoriesDoesNotFailAnotherWriter(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	var group errgroup.Group
	for i := range 4 {
		s, name := open(t, root), fmt.Sprint("a/b/", i)
		group.Go(func() (err error) {
			for round := 0; round < 10 && err == nil; round++ {
				if err = s.Put(t.Context(), name, strings.NewReader("")); err == nil {
					err = s.Delete(t.Context(), name)
				}
			}
			return err
		})
	}
	require.NoError(t, group.Wait())
}

// Opening a named pipe without a writer blocks like a call to a hung mount.
func TestDirectoryOperationsReturnWhileCallsAreBlocked(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	s, pipe := open(t, root), filepath.Join(root, "pipe")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	for range 8 {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Millisecond)
		_, err := s.Get(ctx, "pipe")
		cancel()
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	// A call may begin after a writer has come and gone, so the repair is repeated.
	require.Eventually(t, func() bool {
		if writer, err := os.OpenFile(pipe, os.O_RDWR, 0); err == nil {
			_ = writer.Close()
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.Get(ctx, "missing")
		return errors.Is(err, objectstore.ErrNotFound)
	}, time.Minute, time.Millisecond)
}

func TestNamesCannotLeaveTheDirectory(t *testing.T) {
	t.Parallel()
	s := open(t, filepath.Join(t.TempDir(), "store"))
	for _, name := range []string{"", "../a", "a//b", "a/", `a\b`, "a.0123456789abcdef.tmp"} {
		require.ErrorContains(t, s.Put(t.Context(), name, strings.NewReader("")), "invalid object name")
		require.ErrorContains(t, s.Delete(t.Context(), name), "invalid object name")
	}
}
