package client

import "github.com/kvonce/kvonce/client/internal/grace"

// worker sends a consumer's calls for one caller. A consumer has one for its own methods, such as
// Handle, and each call of Run or Replay has another.
type worker struct {
	*Consumer
	// inRun is set for Run and Replay, which retry messages themselves instead of returning them to
	// the broker.
	inRun     bool
	combiners combiners
	calls     *clusterCalls // nil unless inRun is set
	grace     *grace.Shared // nil except in Run
}

func (c *Consumer) newDirectWorker() *worker {
	w := &worker{Consumer: c}
	w.combiners = newCombiners(w)
	return w
}

func (c *Consumer) newRunWorker() *worker {
	w := &worker{Consumer: c, inRun: true, calls: new(clusterCalls)}
	w.combiners = newCombiners(w)
	return w
}

// attemptLimit returns the number of failures after which a message is rejected, or 0 for no limit.
func (w *worker) attemptLimit() uint64 {
	if w.inRun && !w.maxAttemptsSet {
		return DefaultMaxAttempts
	}
	return w.maxAttempts
}
