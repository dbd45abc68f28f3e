package replica

import "github.com/hashicorp/raft"

// BlockLoopAtNextVote makes Raft's main loop block on a vote request until the channel is closed.
func (r *Replica) BlockLoopAtNextVote(until <-chan struct{}) {
	r.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, vote := o.Data.(raft.RequestVoteRequest); vote {
			<-until
		}
		return false
	}))
}

// BlockApply holds up Raft's apply goroutine until the channel is closed. Call it while that
// goroutine is idle.
func (r *Replica) BlockApply(until <-chan struct{}) {
	r.machine.disk = blockedLog{r.machine.disk, until}
}

type blockedLog struct {
	localLog
	until <-chan struct{}
}

func (l blockedLog) Wait(index uint64) error {
	<-l.until
	return l.localLog.Wait(index)
}

// AcceptAnyBacklog lets entries fill Raft's apply queue, as a long log does at startup.
func (r *Replica) AcceptAnyBacklog() {
	r.transport.SetHold(func() func() error { return nil })
}
