//go:build unix

package nonblock

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestAfterStallFiresOnlyAfterTheWholeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for took, calls := range map[time.Duration]int{time.Second: 0, 9 * time.Second: 0, 11 * time.Second: 1} {
			stalled := make(chan bool, 2)
			stop := AfterStall(10*time.Second, func() { stalled <- true })
			time.Sleep(took)
			stop()
			time.Sleep(time.Minute)
			require.Len(t, stalled, calls, "after %v", took)
		}
	})
}

func TestSuspensionIsNotAStall(t *testing.T) {
	const limit, inChild = 10 * time.Second, "KVONCE_TEST_SUSPENDED"
	if os.Getenv(inChild) != "" {
		defer AfterStall(limit, func() { panic("stalled") })()
		fmt.Println()
		require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGSTOP))
		for range 10 { // The signal may arrive during the first sleep.
			time.Sleep(10 * time.Millisecond)
		}
		return
	}
	slow.Test(t)
	t.Parallel()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), inChild+"=1")
	started, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	_, err = started.Read(make([]byte, 1))
	require.NoError(t, err)
	time.Sleep(limit + time.Second)
	go func() { // On a busy machine, the child may not have stopped yet.
		for child.Process.Signal(syscall.SIGCONT) == nil {
			time.Sleep(100 * time.Millisecond)
		}
	}()
	require.NoError(t, child.Wait())
}
