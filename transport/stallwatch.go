package transport

import (
	"sync"
	"time"
)

// stallWatch detects operations that take too long. If an operation is started and not stopped
// within the time limit, the watch calls its stalled callback. It repeats the call at the same
// interval until the callback returns true.
type stallWatch struct {
	limit   time.Duration
	stalled func() bool

	mu    sync.Mutex
	timer *time.Timer
	since time.Time // when the watch was last started; zero while it is stopped
}

func newStallWatch(limit time.Duration, stalled func() bool) *stallWatch {
	return &stallWatch{limit: limit, stalled: stalled}
}

func (w *stallWatch) start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since = time.Now()
	w.rearm(w.limit)
}

// rearm sets the timer. The caller must hold w.mu. The timer is created on first use, so that an
// unused watch costs nothing.
func (w *stallWatch) rearm(d time.Duration) {
	if w.timer == nil {
		w.timer = time.AfterFunc(d, w.check)
		return
	}
	w.timer.Reset(d)
}

func (w *stallWatch) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since = time.Time{}
	if w.timer != nil {
		w.timer.Stop()
	}
}

func (w *stallWatch) check() {
	w.mu.Lock()
	since := w.since
	w.mu.Unlock()
	if since.IsZero() {
		return
	}
	// The timer may have been set by an earlier start of the watch, so check the elapsed time.
	if left := w.limit - time.Since(since); left <= 0 && w.stalled() {
		return
	}
	w.reschedule(since)
}

// reschedule arms the timer for the next check, unless the watch was stopped or restarted after the
// given start time.
func (w *stallWatch) reschedule(since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.since.Equal(since) {
		return
	}
	left := w.limit - time.Since(since)
	if left <= 0 {
		left = w.limit
	}
	w.rearm(left)
}
