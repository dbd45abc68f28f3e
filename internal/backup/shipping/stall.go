package shipping

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// withStallTimer limits how long an operation on the store may make no progress.
func withStallTimer(ctx context.Context, limit time.Duration) (context.Context, *nonblock.StallTimer) {
	return nonblock.WithStallTimer(ctx, limit, fmt.Errorf("the store made no progress for %v", limit))
}
