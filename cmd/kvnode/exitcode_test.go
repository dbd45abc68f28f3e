package main

import (
	"io/fs"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
)

// systemd does not restart a node that exits with ExitUsage.
func TestTransientFaultIsNotInvalidConfiguration(t *testing.T) {
	for errno, want := range map[syscall.Errno]int{
		syscall.EIO: node.ExitOther, syscall.ENOSPC: node.ExitOther, syscall.EMFILE: node.ExitOther, syscall.ESTALE: node.ExitOther,
		syscall.ENOENT: node.ExitUsage, syscall.EACCES: node.ExitUsage,
	} {
		cause := &fs.PathError{Op: "read", Path: "file", Err: errno}
		require.Equal(t, want, exitCode(&usageError{&node.FatalError{ExitCode: node.ExitUsage, Err: cause}}), cause)
		require.Equal(t, want, exitCode(usagef("yaml: input error: %v", cause)), cause)
	}
}

func TestUnreadableDataIsNotReportedAsMissing(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Symlink(datadir.RaftPath(dir), datadir.RaftPath(dir)))
	_, _, stderr := runMain(nil, "config", "check", "--id", "n1", "--data-dir", dir)
	require.Contains(t, stderr, syscall.ELOOP.Error())
	require.NotContains(t, stderr, "--initial-cluster")
}
