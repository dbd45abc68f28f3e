package archive

import (
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

func TestFailedDirectorySyncDuringOpenIsAnError(t *testing.T) {
	marked := false
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		marked = marked || strings.Contains(op.Path, "marker.")
		if marked && op.Kind == errorfs.OpFileSync && op.Path == "db" {
			return syscall.EIO
		}
		return nil
	}))
	_, err := openPebble("db", &pebble.Options{FS: disk})
	require.ErrorIs(t, err, syscall.EIO)
}
