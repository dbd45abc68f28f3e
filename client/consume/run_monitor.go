package consume

import (
	"sync"
	"time"
)

// Monitor reports the state of a worker to its metrics or health checks. Pass it to [WithMonitor].
// The zero value is ready to use, and it is safe for concurrent use. Give each call of [Run] that is
// active at the same time its own Monitor.
type Monitor struct {
	mu     sync.Mutex
	runner *runner // nil unless the loop is running
	status WorkerStatus
	// progress is when a message was last acknowledged, or when the worker stopped being idle.
	progress time.Time
}

// WorkerStatus is the state of a worker at one moment.
type WorkerStatus struct {
	// Running reports that the source is open and the loop has not ended.
	Running bool
	// BreakerOpen reports that the worker assumes an outage; see [WithBreaker].
	BreakerOpen bool
	// Pending counts the messages that were received and are not yet acknowledged or released.
	Pending int
	// Stalled is how long the worker has had pending messages without acknowledging any. It is 0
	// while the worker is idle.
	Stalled time.Duration
	// LastSuccess is when a message was last applied, or the zero time.
	LastSuccess time.Time
	// LastError is why an attempt last failed or had to wait, including failures that do not count
	// towards the attempt limit. LastErrorAt is its time. A success does not clear them.
	LastError   error
	LastErrorAt time.Time
}

// Status returns the worker's current state.
func (m *Monitor) Status() WorkerStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.status
	if m.runner != nil {
		s.Running, s.BreakerOpen = true, m.runner.breaker.outage.Load() != nil
	}
	if s.Pending > 0 {
		s.Stalled = time.Since(m.progress)
	}
	return s
}

// update does nothing if the worker has no monitor.
func (m *Monitor) update(change func()) {
	if m != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		change()
	}
}

func (m *Monitor) attach(r *runner) { m.update(func() { m.runner = r }) }

func (m *Monitor) received() {
	m.update(func() {
		if m.status.Pending++; m.status.Pending == 1 {
			m.progress = time.Now()
		}
	})
}

func (m *Monitor) attempted(result Attempt) {
	m.update(func() {
		if result.Applied {
			m.status.LastSuccess = time.Now()
		} else if result.Action != ActionAck && result.Err != nil {
			m.status.LastError, m.status.LastErrorAt = result.Err, time.Now()
		}
	})
}

func (m *Monitor) settled(acknowledged bool) {
	m.update(func() {
		if m.status.Pending--; acknowledged {
			m.progress = time.Now()
		}
	})
}
