//go:build linux || darwin

package inventory

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLostFileIsReportedAndStaysReadable(t *testing.T) {
	var files Files
	defer files.Clear()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte("original"), 0o600))
	files.Hold(path)
	require.NoError(t, files.Check())
	require.NoError(t, os.Remove(path))
	require.Equal(t, &LostError{Path: path}, files.Check())
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	require.Equal(t, &LostError{Path: path, Replaced: true}, files.Check())
	content, err := os.ReadFile(files.Locate(path))
	require.NoError(t, err)
	require.Equal(t, "original", string(content))
}

func TestOwnDeletionsDuringACheckAreNotALoss(t *testing.T) {
	var files Files
	var done atomic.Bool
	path := filepath.Join(t.TempDir(), "file")
	go func() {
		defer done.Store(true)
		for range 500 {
			assert.NoError(t, os.WriteFile(path, nil, 0o600))
			files.Hold(path)
			files.Drop(path)
			assert.NoError(t, os.Remove(path))
		}
	}()
	for !done.Load() {
		assert.NoError(t, files.Check())
	}
}
