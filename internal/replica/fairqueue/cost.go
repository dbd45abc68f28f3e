package fairqueue

import (
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// These values estimate the time to apply a proposal. They need only be roughly proportional to the
// truth, because the queue scales them by what it measures for each caller.
const (
	requestCost = 5 * time.Microsecond // also for each message of a batch
	opCost      = time.Microsecond
	rangeCost   = 50 * time.Microsecond
	byteCost    = time.Nanosecond
)

// CostOf estimates the time that a command's operations take in a state, for [Proposal.Cost]. A
// command of a few bytes can be expensive, because it can copy large values or scan ranges.
func CostOf(c *fsm.Command, s *fsm.State) time.Duration {
	return costOfOp(&c.Op, s) + max(costOfOps(c.Txn.Then, s), costOfOps(c.Txn.Else, s))
}

func costOfOps(ops []fsm.Op, s *fsm.State) (cost time.Duration) {
	for i := range ops {
		cost += costOfOp(&ops[i], s)
	}
	return cost
}

func costOfOp(o *fsm.Op, s *fsm.State) time.Duration {
	switch {
	case o.Kind == fsm.DeleteRange, o.Kind == fsm.ReadRange:
		return rangeCost
	case o.Kind == fsm.Append, o.Kind == fsm.Get, o.Kind == fsm.Refresh, o.Previous:
		return opCost + time.Duration(s.ValueSize(o.Key))*byteCost
	}
	return opCost
}

// requests returns how much the proposal counts toward Limits.BatchRequests.
func (x *Proposal) requests() int { return max(1, x.Messages) }

// estimate returns the time to apply the proposal, regardless of its caller.
func (x *Proposal) estimate() time.Duration {
	return time.Duration(x.requests())*requestCost + time.Duration(x.Size)*byteCost + x.Cost
}
