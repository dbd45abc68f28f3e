//go:build linux || darwin

package supervise

import (
	"encoding/gob"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// link is one end of the socket between the caller and the supervisor. The supervisor sends the
// value true when it is ready, and later sends a Result. The caller sends a Config, followed by any
// number of requests.
type link struct {
	*gob.Encoder
	*gob.Decoder
	file *os.File
}

func newLink(fd int) link {
	syscall.CloseOnExec(fd) // If a child inherited the descriptor, the peer would not notice when this process dies.
	file := os.NewFile(uintptr(fd), "supervisor socket")
	return link{gob.NewEncoder(file), gob.NewDecoder(file), file}
}

// request is a message to the supervisor. It sets one of the fields Deadline, Detach,
// TerminatedBy and Signal.
type request struct {
	Deadline Instant
	Detach   bool
	// TerminatedBy follows a successful Result. It asks the supervisor to stop the remaining
	// processes, and then to send a second Result.
	TerminatedBy syscall.Signal
	Signal       syscall.Signal
	// SignalledGroup is a process group that has already received Signal, or 0.
	SignalledGroup int
}

// Now returns the current instant. Deadlines are absolute so that a delayed request cannot extend
// them.
func Now() Instant {
	var now unix.Timespec
	if err := unix.ClockGettime(sharedClock, &now); err != nil {
		panic(err) // every kernel that Go supports has this clock
	}
	return Instant(now.Nano())
}
