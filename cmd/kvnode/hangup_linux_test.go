package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// inNewSession returns a kvnode command that does not inherit an ignored SIGHUP, as under nohup.
func inNewSession(t *testing.T, args []string) *exec.Cmd {
	args = slices.DeleteFunc(args, func(arg string) bool { return arg == "--parent-pipe" })
	cmd := exec.Command("env", append([]string{"--default-signal=HUP", clustertest.Build(t)}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

func TestServiceSurvivesSIGHUP(t *testing.T) {
	slow.Test(t)
	p := startCommand(t, inNewSession(t, nodeArgs(t.TempDir(), freeport.Block(t))))
	p.awaitOutput("msg=starting")
	p.signal(syscall.SIGHUP)
	p.signal(syscall.SIGTERM)
	p.requireExit(0)
}

func TestClosingTheTerminalEndsItsNodes(t *testing.T) {
	slow.Test(t)
	for started, args := range map[string][]string{
		"msg=starting": nodeArgs(t.TempDir(), freeport.Block(t)),
		"started (pid": {"local", "--nodes=1", fmt.Sprint("--base-port=", freeport.Block(t)), "--data-dir=" + t.TempDir()},
	} {
		window, device := openTerminal(t)
		cmd := inNewSession(t, args)
		cmd.Stdin, cmd.SysProcAttr.Setctty = device, true
		p := startCommand(t, cmd)
		p.awaitOutput(started)
		require.NoError(t, window.Close())
		p.requireExit(-1) // A signal ended it.
		p.requireNodesExited()
	}
}

func openTerminal(t *testing.T) (window, device *os.File) {
	window, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	require.NoError(t, unix.IoctlSetPointerInt(int(window.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(window.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	device, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = window.Close(), device.Close() })
	return window, device
}
