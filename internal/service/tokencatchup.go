package service

import (
	"context"
	"errors"
	"time"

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
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	_, _ = q.replica.Newest(ctx)
}
