package supervise

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const sharedClock = unix.CLOCK_MONOTONIC

func executable() (string, error) { return os.Executable() }

// adoptOrphans does nothing, because macOS always reparents orphaned processes to launchd.
func adoptOrphans() error { return nil }

func commandAttributes() *syscall.SysProcAttr { return nil }

func processesByParent() (map[int][]process, error) {
	all, err := unix.SysctlKinfoProcSlice("kern.proc.all")
	children := map[int][]process{}
	for _, p := range all {
		parent := int(p.Eproc.Ppid)
		children[parent] = append(children[parent], process{int(p.Proc.P_pid), p.Proc.P_starttime.Nano()})
	}
	return children, os.NewSyscallError("sysctl", err)
}
