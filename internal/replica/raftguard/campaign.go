package raftguard

import (
	"context"

	"github.com/hashicorp/raft"
)

// campaign is a request to start an election.
type campaign struct {
	ctx         context.Context
	stillNeeded func() bool
	started     chan bool // receives exactly one result
}

// Stand starts an election immediately and reports whether the election was started. This election
// skips pre-vote, and peers vote even if they know of a leader, so the caller must be sure that the
// leader is gone. A new leader may be elected while Stand is waiting, so stillNeeded is checked
// after all earlier RPCs have reached Raft. Stand stops waiting when ctx is done.
func (t *Transport) Stand(ctx context.Context, stillNeeded func() bool) bool {
	request := campaign{ctx: ctx, stillNeeded: stillNeeded, started: make(chan bool, 1)}
	select {
	case t.campaigns <- request:
		return <-request.started
	case <-ctx.Done():
	case <-t.closed:
	}
	return false
}

// campaign sends the local Raft node a TimeoutNow RPC, which starts an election. The RPC needs a
// protocol version, or Raft silently drops it.
func (t *Transport) campaign(request campaign) {
	if !request.stillNeeded() {
		request.started <- false
		return
	}
	timeoutNow := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	message := raft.RPC{Command: timeoutNow, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case t.consumer <- message:
		request.started <- true
	case <-request.ctx.Done():
		request.started <- false
	case <-t.closed:
		request.started <- false
	}
}
