package service

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// attemptTimeout limits one attempt at a request that is safe to retry. It can be short,
	// because a leader that hangs is soon replaced.
	attemptTimeout = 3 * time.Second
	// The delay between attempts starts well below the duration of a fast failover, and doubles
	// after each attempt.
	minRetryDelay = 4 * time.Millisecond
	maxRetryDelay = 50 * time.Millisecond
)

// attemptFunc makes one attempt at a request on a node that has started.
type attemptFunc func(context.Context, *requestHandler) *kvoncev1.Response

// retry repeats a deduplicated write across leader changes, until it has a result or ctx is
// cancelled.
func (s *Service) retry(ctx context.Context, attempt attemptFunc) *kvoncev1.Response {
	unresolved := false
	for delay := minRetryDelay; ; delay = min(2*delay, maxRetryDelay) {
		out := s.attempt(ctx, attempt)
		if !retryable(out.GetCode()) {
			if unresolved && out.GetOutcome() == kvoncev1.Outcome_REFUSED {
				// An earlier attempt may still take effect, so no log entry has decided the write.
				out.Outcome, out.Index, out.Term = kvoncev1.Outcome_UNKNOWN, 0, 0
			}
			return out
		}
		unresolved = unresolved || out.GetOutcome() == kvoncev1.Outcome_UNKNOWN
		if s.waitToRetry(ctx, delay) {
			continue
		}
		if unresolved {
			return responseToError(replica.ErrTimeout)
		}
		return out
	}
}

func (s *Service) attempt(ctx context.Context, attempt attemptFunc) *kvoncev1.Response {
	h := s.started.Load()
	if h == nil {
		return responseToError(replica.ErrNotReady)
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return attempt(ctx, h)
}

// retryable reports whether a request that failed with the given code can succeed on another
// attempt.
func retryable(c kvoncev1.Code) bool {
	for _, r := range rejections {
		if r.code == c {
			return r.err != replica.ErrTooLarge && r.err != errUnauthenticated
		}
	}
	return false
}

// waitToRetry sleeps for the given delay, and reports whether to make another attempt.
func (s *Service) waitToRetry(ctx context.Context, delay time.Duration) bool {
	if h := s.started.Load(); h != nil && h.replica.Closed() {
		return false
	}
	select {
	case <-time.After(delay):
		return true
	case <-ctx.Done():
		return false
	}
}
