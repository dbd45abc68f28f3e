package service

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/internal/state/access"
)

// catchUpTimeout limits how long a node waits before it rejects an unknown token. It is shorter
// than the time that a client waits for a response from one node.
const catchUpTimeout = time.Second

// unknownToken reports whether err is the rejection of a token that may have been created too
// recently to be in the local state.
func unknownToken(creds access.Credentials, err error) bool {
	return creds.Token != "" && errors.Is(err, errUnauthenticated)
}

// catchUp waits briefly for the local state to include everything committed so far. If the leader
// is unreachable, the caller continues with the state that this node has.
func (h *requestHandler) catchUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	_, _ = h.replica.Newest(ctx)
}
