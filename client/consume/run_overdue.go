package consume

import (
	"sync"
	"sync/atomic"
	"time"
)

// overdueAfter is how long a message may take before the loop says what it is waiting for.
const overdueAfter = 30 * time.Second

// overdueWatch logs a message that takes long, whatever the cause, so that no wait is silent.
type overdueWatch struct {
	// attemptStart is the time since the start of the watch at which the running attempt began,
	// plus one. It is 0 between attempts.
	attemptStart atomic.Int64
	start        time.Time

	mu    sync.Mutex
	timer *time.Timer // nil after stop
}

// watch starts the warnings about p. Call p.overdue.stop to end them.
func (r *runner) watch(p *pendingMessage) {
	w := &p.overdue
	w.mu.Lock()
	defer w.mu.Unlock()
	w.start = time.Now()
	w.timer = time.AfterFunc(overdueAfter, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.timer != nil {
			r.warnOverdue(p)
			w.timer.Reset(overdueAfter)
		}
	})
}

// warnOverdue has two messages, so that throttling cannot hide a hung handler among many retries.
func (r *runner) warnOverdue(p *pendingMessage) {
	age, start := time.Since(p.overdue.start), time.Duration(p.overdue.attemptStart.Load())
	if running := (age - start).Round(time.Second); start > 0 && running >= overdueAfter {
		r.log.Warn("an attempt has not finished; its handler or the store may be hanging",
			p.Message.logArgs("running_for", running)...)
		return
	}
	r.log.Warn("a message is still unfinished",
		p.Message.logArgs("for", age.Round(time.Second), "breaker_open", r.breaker.outage.Load() != nil)...)
}

func (w *overdueWatch) beginAttempt() { w.attemptStart.Store(int64(time.Since(w.start)) + 1) }
func (w *overdueWatch) endAttempt()   { w.attemptStart.Store(0) }

func (w *overdueWatch) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.timer = nil
}
