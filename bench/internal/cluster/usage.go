package cluster

import (
	"fmt"
	"math"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Mebibyte is the unit in which most tables show memory.
const Mebibyte = 1 << 20

// CPUTime reads the clock that clock_getcpuclockid(3) returns on Linux. The times in /proc have a
// resolution of only 10 ms.
func (p *Process) CPUTime() (time.Duration, error) {
	const schedulerClock = 2
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^p.PID()<<3|schedulerClock), &t); err != nil {
		return 0, fmt.Errorf("reading the CPU time of process %d: %w", p.PID(), err)
	}
	return time.Duration(t.Nano()), nil
}

// Resident returns the size of the resident set in bytes. Without Linux's /proc, it returns NaN.
func (p *Process) Resident() float64 {
	return p.statusField(func(s procfs.ProcStatus) uint64 { return s.VmRSS })
}

// PeakResident returns the largest value that [Process.Resident] has had.
func (p *Process) PeakResident() float64 {
	return p.statusField(func(s procfs.ProcStatus) uint64 { return s.VmHWM })
}

func (p *Process) statusField(field func(procfs.ProcStatus) uint64) float64 {
	proc, err := procfs.NewProc(p.PID())
	if err != nil {
		return math.NaN()
	}
	status, err := proc.NewStatus()
	if err != nil {
		return math.NaN()
	}
	return float64(field(status))
}

// WrittenBytes returns how much the process has written to files and sockets, or NaN.
func (p *Process) WrittenBytes() float64 {
	proc, err := procfs.NewProc(p.PID())
	if err != nil {
		return math.NaN()
	}
	counts, err := proc.IO()
	if err != nil {
		return math.NaN()
	}
	return float64(counts.WChar)
}
