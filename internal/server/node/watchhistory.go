package node

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/server/datadir"
)

// takeWatchHistory reads and deletes the history that the last clean stop saved. It returns nil if
// there is none, or if it is unusable. The node then starts without it.
func (r *running) takeWatchHistory() *watch.Saved {
	path := datadir.WatchHistoryPath(r.config.DataDir)
	saved, err := watch.TakeFile(path, r.config.Tuning.WatchHistoryBytes)
	if err != nil {
		r.log.Warn("cannot load the saved watch history; the history starts at the snapshot", "file", path, "error", err)
	}
	return saved
}

// saveWatchHistory saves the history of a replica that has stopped. A failure costs only the
// history, so it does not fail the shutdown.
func (r *running) saveWatchHistory(k *replica.Replica, deadline time.Time) {
	if k.Files().Loss() != nil {
		return // The path may lead to another node's directory.
	}
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	path := datadir.WatchHistoryPath(r.config.DataDir)
	done := make(chan error, 1)
	go func() { // It is not awaited beyond the deadline, because the disk may hang.
		saved := k.Watches().Save(k.View().ClusterID())
		done <- saved.WriteFile(ctx, path)
	}()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		r.log.Warn("cannot save the watch history; after the restart, it starts at the snapshot", "file", path, "error", err)
	}
}
