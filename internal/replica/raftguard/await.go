package raftguard

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// ErrAbandoned means that the caller stopped waiting for a future, so the outcome of the operation
// is unknown.
var ErrAbandoned = errors.New("stopped waiting for Raft")

// Await waits until a future resolves or ctx is done. Some futures never resolve when Raft shuts
// down (hashicorp/raft #498); the goroutine that waits for such a future leaks until the process
// exits.
//
// If the error is ErrAbandoned, the caller must not call the future's other methods, such as those
// of raft.ApplyFuture. Otherwise the future has resolved and they are safe to call.
func Await(ctx context.Context, f raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrAbandoned, context.Cause(ctx))
	}
}
