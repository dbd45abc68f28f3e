package durable

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWriteFileReplacesExistingFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	for _, content := range []string{"a longer first content", "second"} {
		require.NoError(t, WriteFile(name, []byte(content)))
		got, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, content, string(got))
	}
	left, err := filepath.Glob(name + "*")
	require.NoError(t, err)
	require.Equal(t, []string{name}, left)
	info, err := os.Stat(name)
	require.NoError(t, err)
	if runtime.GOOS != "windows" { // Windows has no permission bits
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	}
	require.Error(t, WriteFile(filepath.Join(name, "below a file"), nil))
}

// Discarding a file leaves the target unchanged and removes the temporary file.
func TestDiscardLeavesTargetUnchanged(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, WriteFile(name, []byte("first")))
	f, err := Create(name)
	require.NoError(t, err)
	_, err = f.Write(make([]byte, syncBytes+1))
	require.NoError(t, err)
	require.NoError(t, f.Discard())
	got, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Equal(t, "first", string(got))
	require.NoFileExists(t, f.file.Name())
}

func TestConcurrentWritersDoNotMixTheirContent(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	contents := []string{"a longer first content", "second"}
	var files []*File
	for _, content := range contents {
		f, err := Create(name)
		require.NoError(t, err)
		_, err = f.Write([]byte(content))
		require.NoError(t, err)
		files = append(files, f)
	}
	for i, f := range files {
		require.NoError(t, f.Commit())
		got, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, contents[i], string(got))
	}
}

func TestAbandonedTemporaryFilesAreRemoved(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	unrelated := []string{name + ".notes.tmp", temporaryName(name + "2")}
	for _, file := range append(unrelated, temporaryName(name)) {
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		require.NoError(t, os.Chtimes(file, time.Time{}, time.Now().Add(-2*abandonedAfter)))
	}
	require.NoError(t, WriteFile(name, nil))
	left, err := filepath.Glob(name + "*")
	require.NoError(t, err)
	require.ElementsMatch(t, append(unrelated, name), left)
}
