package service

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/access"
)

// catchUpTimeout bounds the delay before an unknown token is rejected. It is shorter than the time
// for which a client waits for one node.
const catchUpTimeout = time.Second

// unknownToken reports whether err rejects a token that may just be newer than the local state.
func unknownToken(claim access.Claim, err error) bool {
	return claim.Token != "" && errors.Is(err, errUnauthenticated)
}

// catchUp waits briefly for the local state to include everything committed so far. If the leader
// is unreachable, the caller continues with the state that this node has.
func (q *requestHandler) catchUp(ctx context.Context) {
	done := make(chan struct{})
	q.replica.Read(func(*fsm.State, error) { close(done) })
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(catchUpTimeout):
	}
}
