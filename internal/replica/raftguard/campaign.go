package raftguard

import (
	"context"

	"github.com/hashicorp/raft"
)

// campaign is a request to start an election.
type campaign struct {
	ctx         context.Context
	stillNeeded func() bool
	done        chan bool
}

// Stand starts an election immediately and reports whether the election was started. This election
// skips pre-vote, and peers vote even if they know of a leader, so the caller must be sure that the
// leader is gone. A new leader may be elected while Stand is waiting, so stillNeeded is checked
// after all earlier RPCs have reached Raft. Stand stops waiting when ctx is done.
func (t *Transport) Stand(ctx context.Context, stillNeeded func() bool) bool {
	s := campaign{ctx, stillNeeded, make(chan bool, 1)}
	select {
	case t.campaigns <- s:
		return <-s.done
	case <-ctx.Done():
	case <-t.closed:
	}
	return false
}

// campaign sends the local Raft node a TimeoutNow RPC, which starts an election. The RPC needs a
// protocol version, or Raft silently drops it.
func (t *Transport) campaign(s campaign) {
	if !s.stillNeeded() {
		s.done <- false
		return
	}
	message := raft.RPC{RespChan: make(chan raft.RPCResponse, 1),
		Command: &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}}
	select {
	case t.consumer <- message:
		s.done <- true
	case <-s.ctx.Done():
		s.done <- false
	case <-t.closed:
		s.done <- false
	}
}
