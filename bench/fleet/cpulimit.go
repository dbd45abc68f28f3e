package fleet

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// throttlePeriod is the time for which a node gets each quota, as in a container.
const throttlePeriod = 100 * time.Millisecond

// quotaCheckInterval is how often the CPU time of a running node is read.
const quotaCheckInterval = 2 * time.Millisecond

// cpuLimit imitates a container's CPU limit without privileges: a node that has used its quota is
// suspended for the rest of the throttlePeriod.
type cpuLimit struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (l *cpuLimit) set(n *cluster.Process, cores float64) {
	if l.remove(); cores == 0 {
		return
	}
	var ctx context.Context
	ctx, l.cancel = context.WithCancel(context.Background())
	l.running.Go(func() { enforceQuota(ctx, n, time.Duration(cores*float64(throttlePeriod))) })
}

// remove leaves the node running.
func (l *cpuLimit) remove() {
	if l.cancel != nil {
		l.cancel()
		l.running.Wait()
	}
}

// enforceQuota runs until ctx is done or the node has exited. A signal to a running child cannot fail.
func enforceQuota(ctx context.Context, n *cluster.Process, quota time.Duration) {
	used, err := n.CPUTime()
	for allowed := used; err == nil && ctx.Err() == nil; {
		// Unused time expires. An overrun is repaid, but only up to one quota, because a late check
		// would otherwise suspend the node for long enough to cause an election.
		allowed = min(max(allowed, used-quota), used) + quota
		end := time.Now().Add(throttlePeriod)
		if used < allowed {
			_ = n.Signal(syscall.SIGCONT)
		}
		for err == nil && used < allowed && time.Now().Before(end) {
			time.Sleep(quotaCheckInterval)
			used, err = n.CPUTime()
		}
		if used >= allowed {
			_ = n.Signal(syscall.SIGSTOP)
			_ = harness.Sleep(ctx, time.Until(end)) // the loop checks ctx
			used, err = n.CPUTime()
		}
	}
	_ = n.Signal(syscall.SIGCONT)
}
