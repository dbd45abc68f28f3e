package supervise

import (
	"bytes"
	"errors"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const sharedClock = unix.CLOCK_BOOTTIME

// executable returns a path to this program. The path stays valid even after an upgrade replaces
// the program's file.
func executable() (string, error) { return "/proc/self/exe", nil }

// adoptOrphans keeps a descendant in this process's tree after its parent exits.
func adoptOrphans() error {
	return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
}

// commandAttributes makes the kernel kill the command, though not its descendants, if both the
// caller and the supervisor die.
func commandAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// hasNoChildren reports whether this process certainly has no child, not even a zombie.
func hasNoChildren() bool {
	const withoutReaping = unix.WEXITED | unix.WNOHANG | unix.WNOWAIT | unix.WALL
	err := unix.Waitid(unix.P_ALL, 0, new(unix.Siginfo), withoutReaping, nil)
	return errors.Is(err, unix.ECHILD)
}

// processesByParent returns at least the descendants of this process. It usually has none, which is
// much cheaper to find out than to read every process of the machine.
func processesByParent() (map[int][]process, error) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil, errors.New("process supervision requires /proc to be mounted for this PID namespace")
	}
	if hasNoChildren() {
		return nil, nil
	}
	entries, err := os.ReadDir("/proc")
	children := map[int][]process{}
	for _, entry := range entries {
		if p, parent, ok := readProcess(entry.Name()); ok {
			children[parent] = append(children[parent], p)
		}
	}
	return children, err
}

// readProcess parses /proc/NAME/stat. It fails if the entry is not a process, or no longer exists.
func readProcess(name string) (p process, parent int, ok bool) {
	// Fields are counted from the end of the program name, because the name may contain spaces.
	const parentField, startField = 1, 19
	pid, err := strconv.Atoi(name)
	if err != nil {
		return process{}, 0, false
	}
	stat, err := os.ReadFile("/proc/" + name + "/stat")
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if err != nil || len(fields) <= startField {
		return process{}, 0, false
	}
	parent, parentErr := strconv.Atoi(fields[parentField])
	started, startErr := strconv.ParseInt(fields[startField], 10, 64)
	return process{pid, started}, parent, parentErr == nil && startErr == nil
}
