// Package workload generates the client traffic of a run and records each operation.
package workload

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Recorder collects the history of a run. It is safe for concurrent use.
type Recorder struct {
	began time.Time
	last  atomic.Uint64
	now   atomic.Int64 // the latest result of Now

	mu     sync.Mutex
	ops    []history.Operation
	events []history.Event
	kinds  map[history.Kind]bool
}

// NewRecorder returns a Recorder whose clock starts now.
func NewRecorder() *Recorder { return &Recorder{began: time.Now(), kinds: map[history.Kind]bool{}} }

// Now returns the nanoseconds since the start of the run. It never returns 0, which marks an
// unfinished operation. Each result is greater than the last, even while virtual time stands still,
// because the checkers treat operations with equal times as concurrent.
func (r *Recorder) Now() int64 {
	for {
		last := r.now.Load()
		if now := max(last+1, int64(time.Since(r.began))); r.now.CompareAndSwap(last, now) {
			return now
		}
	}
}

// Time converts a time on the run's clock to wall time.
func (r *Recorder) Time(at int64) time.Time { return r.began.Add(time.Duration(at)) }

// NextID returns a unique operation ID.
func (r *Recorder) NextID() uint64 { return r.last.Add(1) }

// Operation records an operation.
func (r *Recorder) Operation(op history.Operation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops = append(r.ops, op)
	r.kinds[op.Kind] = true
}

// Has reports whether an operation of the given kind has been recorded.
func (r *Recorder) Has(kind history.Kind) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.kinds[kind]
}

// Event records an event with the current time.
func (r *Recorder) Event(e history.Event) {
	e.At = r.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, e)
}

// History returns a copy of the operations and events recorded so far.
func (r *Recorder) History() ([]history.Operation, []history.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]history.Operation(nil), r.ops...), append([]history.Event(nil), r.events...)
}
