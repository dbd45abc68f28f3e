package sqlserver

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// SQLitePath returns the path for a test's SQLite database, in a new temporary directory.
//
// Closing a pool does not wait for an inbox's background cleanup, whose connection can still create
// the database's files. The single attempt of t.TempDir to remove them would then fail the test.
func SQLitePath(t testing.TB, name string) string {
	directory := t.TempDir()
	t.Cleanup(func() {
		deadline := time.Now().Add(time.Minute)
		for os.RemoveAll(directory) != nil && time.Now().Before(deadline) {
			time.Sleep(10 * time.Millisecond)
		}
	})
	return filepath.Join(directory, name)
}
