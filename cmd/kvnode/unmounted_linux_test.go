package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestUnmountedBackupVolumeIsNotReplacedByALocalDirectory(t *testing.T) {
	slow.Test(t)
	dir, mount := t.TempDir(), t.TempDir()
	if err := syscall.Mount("backups", mount, "tmpfs", 0, "size=16m"); err != nil {
		t.Skip("cannot mount tmpfs:", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(mount, syscall.MNT_DETACH) })
	args := append(nodeArgs(dir, freeport.Block(t)), "--backup-to="+mount+"/store", "--backup-dir="+mount+"/files")
	backedUp := func(log string) bool {
		return strings.Contains(log, "base stored") && strings.Contains(log, "backup created")
	}
	runNodeUntil(t, args, backedUp)

	require.NoError(t, syscall.Unmount(mount, syscall.MNT_DETACH))
	log := runNodeUntil(t, args, func(log string) bool {
		return backedUp(log) || (strings.Contains(log, "cannot check the continuous backup") && strings.Contains(log, "warning=backup_dir"))
	})
	entries, err := os.ReadDir(mount)
	require.NoError(t, err)
	require.Empty(t, entries)
	code, _, checked := runMain(nil, append([]string{"config", "check"}, args...)...)
	require.Zero(t, code, checked)
	require.Equal(t, 2, strings.Count(checked, "which is not mounted"), checked)

	for _, name := range []string{"backup-to-volume.json", "backup-dir-volume.json"} {
		record := filepath.Join(dir, "n1", name)
		require.Contains(t, log, "which is not mounted; mount it, or delete "+record)
		require.NoError(t, os.Remove(record))
	}
	runNodeUntil(t, args, backedUp)
}
