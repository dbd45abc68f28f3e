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

// tree finds this process's descendants. Relying on a process group would miss descendants that
// start their own group, as timeout(1) does.
type tree struct {
	// known holds the descendants found by the last scan. On macOS, a descendant is reparented to
	// launchd when its parent exits, and would otherwise be missed.
	known map[process]bool
	// unrelated lists processes that are excluded from the tree, together with their descendants.
	unrelated []process
}

// scan returns the process IDs of the descendants, with parents before their children. Signalling
// them in that order prevents a shell from starting its next command when the current command dies.
func (t *tree) scan() (pids []int) {
	// Ignore the error: the Check function reports persistent failures, and callers scan again.
	children, _ := processesByParent()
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
		_ = syscall.Kill(pid, sig) // A later scan finds any process that survives.
	}
	return pids
}
