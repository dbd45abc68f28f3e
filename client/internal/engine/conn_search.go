package engine

import (
	"context"
	"iter"
	"time"
)

// maxFatalRounds is the number of consecutive rounds in which every endpoint must fail
// permanently before the client stops waiting.
const maxFatalRounds = 2

// search is one round of staggered attempts over a list of endpoints. Sessions, administrative
// queries and backups all use it to find a node. It is never used to send a write. Only the
// goroutine that iterates over the results may access untried.
type search[R any] struct {
	untried  []string // the caller may replace this slice between results
	parallel int      // maximum number of concurrent attempts
	stagger  time.Duration
	try      func(ctx context.Context, addr string) (R, error)
	discard  func(R) // if set, releases a successful result that the caller did not receive
	// withTimeout, if set, measures the stagger instead of [context.WithTimeout].
	withTimeout func(context.Context, time.Duration) (context.Context, context.CancelFunc)
}

// startStagger returns a context that is done when the next attempt is due.
func (s *search[R]) startStagger() (context.Context, context.CancelFunc) {
	if s.withTimeout == nil {
		return context.WithTimeout(context.Background(), s.stagger)
	}
	return s.withTimeout(context.Background(), s.stagger)
}

// results yields the result of each attempt as it finishes. A new attempt starts after each result,
// or when no result has arrived within s.stagger. No attempt outlives the iteration.
func (s *search[R]) results(ctx context.Context) iter.Seq2[R, error] {
	type result struct {
		value R
		err   error
	}
	return func(yield func(R, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		finished := make(chan result)
		running := 0
		defer func() {
			cancel()
			for range running {
				r := <-finished
				if r.err == nil && s.discard != nil {
					s.discard(r.value)
				}
			}
		}()
		for {
			if len(s.untried) > 0 && running < s.parallel && ctx.Err() == nil {
				addr := s.untried[0]
				s.untried = s.untried[1:]
				running++
				go func() {
					value, err := s.try(ctx, addr)
					finished <- result{value, err}
				}()
			}
			if running == 0 {
				return
			}
			stagger, stopStagger := s.startStagger()
			select {
			case <-stagger.Done():
				stopStagger()
			case r := <-finished:
				stopStagger()
				running--
				if !yield(r.value, r.err) {
					return
				}
			}
		}
	}
}
