package engine

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// maxWatchSearches limits how many watches may search for a node concurrently. Otherwise, when
	// thousands of watches lose their node at once, their attempts would queue up and time out.
	maxWatchSearches = 256
	// maxHolderSearches is lower, because the watches of held locks compete with their renewals.
	maxHolderSearches = 16
)

// waitToSearch sleeps before a watch's next search for a node, which may repeat a failed one.
func (w *watcher) waitToSearch(ctx context.Context, repeated bool) {
	w.failures++
	switch {
	case w.ForHolder && (w.lostNode || repeated):
		// After a failover, the renewals of all clients go first. Listing one key then costs less than
		// catching up.
		ttl := min(w.driver.config.TTL, maxHolderPause)
		w.driver.Sleep(ctx, ttl/2+rand.N(ttl))
		w.mode = kvoncev1.WatchRequest_LIST_AND_FOLLOW
		w.revision = 0
		w.lacking = nil
	case w.failures > immediateAttempts:
		w.driver.Sleep(ctx, w.driver.config.timing.reconnect.Delay(w.failures-immediateAttempts-1))
	}
}

// parallelAttempts returns how many nodes a search may try at a time. The watch of a held lock waits
// for the node that serves its renewals, because further handshakes would delay those of other clients.
func (w *watcher) parallelAttempts() int {
	if w.ForHolder {
		return 1
	}
	return maxParallel
}

// searchInTurn searches for a node once a slot is free.
func (w *watcher) searchInTurn(ctx context.Context, r *watchRound) *watchStream {
	slots := w.driver.watches.searches
	if w.ForHolder {
		slots = w.driver.watches.holderSearches
	}
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return nil
	}
	s := w.search(ctx, r)
	inOutage := s == nil && r.transient != nil && r.final == nil && len(w.lacking) == 0
	if inOutage {
		time.AfterFunc(failedSearchPause, func() { <-slots })
	} else {
		<-slots
	}
	return s
}
