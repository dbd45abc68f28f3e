//go:build linux || darwin

package supervise

import (
	"os"
	"slices"
	"syscall"
)

// process identifies a process. It includes the start time because process IDs are reused.
type process struct {
	pid     int
	started int64
}

// tree finds this process's descendants. A process group would miss those that start their own
// group, as timeout(1) does.
type tree struct {
	// known holds the descendants found by the last scan. On macOS, a descendant is reparented to
	// launchd when its parent exits, and would otherwise be missed.
	known map[process]bool
	// unrelated processes and their descendants are left out.
	unrelated []process
}

// scan returns the descendants' IDs with parents first. Signalling in that order keeps a shell from
// starting its next command when the current one dies.
func (t *tree) scan() (pids []int) {
	children, _ := processesByParent() // Check reports persistent failures, and callers rescan
	found := map[process]bool{}
	var visit func(process)
	visit = func(p process) {
		if found[p] || slices.Contains(t.unrelated, p) {
			return
		}
		found[p] = true
		pids = append(pids, p.pid)
		for _, child := range children[p.pid] {
			visit(child)
		}
	}
	for _, p := range children[os.Getpid()] {
		visit(p)
	}
	for _, orphan := range children[1] {
		if t.known[orphan] {
			visit(orphan)
		}
	}
	t.known = found
	return pids
}

// signal sends sig to every descendant and returns their IDs.
func (t *tree) signal(sig syscall.Signal) []int {
	pids := t.scan()
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig) // a later scan finds any survivor
	}
	return pids
}
