package lossfs_test

import (
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A new mount namespace, such as that of "ip netns exec", has a copy of every mount.
func TestUnmountDoesNotWaitForAnotherMountNamespace(t *testing.T) {
	v, backing, dir := mount(t)
	create(t, dir+"/a", "1", false)
	other := exec.CommandContext(t.Context(), "sleep", "120")
	other.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	require.NoError(t, other.Start())
	t.Cleanup(func() { _ = other.Wait() }) // the end of the test kills it

	unmounted := make(chan error, 1)
	go func() { unmounted <- v.Unmount() }()
	select {
	case err := <-unmounted:
		require.NoError(t, err)
	case <-time.After(30 * time.Second):
		t.Fatal("Unmount waits for the other namespace")
	}
	require.Equal(t, map[string]string{"a": "1"}, tree(t, backing))
}
