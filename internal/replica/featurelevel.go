package replica

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

const (
	// levelQueryTimeout is the timeout for querying the members' feature levels. levelRetryDelay is
	// the delay before retrying after a member fails to respond.
	levelQueryTimeout = time.Second
	levelRetryDelay   = 5 * time.Second
)

// levelUpgrader runs on the leader and detects when all members support a higher feature level than
// the current one.
type levelUpgrader struct {
	members    func() raft.Configuration
	queryLevel func(context.Context, raft.Server) (uint64, error)
	log        *slog.Logger
	retryAt    time.Time // members are not queried before this time
	startup    levelWait
}

// due returns the feature level that the cluster can upgrade to, or 0 if there is none. The node
// records in the state may be stale, so they are only used to avoid needless queries.
func (r *levelUpgrader) due(ctx context.Context, view *fsm.State) uint64 {
	servers := r.members().Servers
	for _, s := range servers {
		if n, ok := view.Node(string(s.ID)); !ok || n.FeatureLevel <= view.Level() {
			return 0
		}
	}
	if time.Now().Before(r.retryAt) {
		return 0
	}
	level, err := r.commonLevel(ctx, servers)
	if err != nil {
		r.log.Info("feature level upgrade is waiting for all members to respond", "error", err)
		r.retryAt = time.Now().Add(levelRetryDelay)
	}
	if err != nil || level <= view.Level() {
		return 0
	}
	r.log.Info("upgrading the feature level: all members support it", "now", view.Level(), "next", level)
	return level
}

// commonLevel returns the highest feature level that all members support, based on fresh
// handshakes.
func (r *levelUpgrader) commonLevel(ctx context.Context, servers []raft.Server) (level uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, levelQueryTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	level = fsm.FeatureLevel
	for _, s := range servers {
		wg.Go(func() {
			supported, queryErr := r.queryLevel(ctx, s)
			mu.Lock()
			defer mu.Unlock()
			if level = min(level, supported); queryErr != nil {
				err = fmt.Errorf("node %s: %w", s.ID, queryErr)
			}
		})
	}
	wg.Wait()
	return level, err
}
