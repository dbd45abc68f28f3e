package replica

import (
	"sync"
	"time"
)

const (
	// firstReminder is how long after a message the same one is logged again, at the earliest. The pause then doubles up to lastReminder.
	firstReminder = time.Minute
	lastReminder  = time.Hour
	// maxRepeats bounds the messages that are remembered.
	maxRepeats = 1000
)

// repeats makes one line, and a reminder now and then, of what raft says again and again: that a peer is down, for one.
type repeats struct {
	mu   sync.Mutex
	said map[string]*repeated
}

// repeated is a message that was logged.
type repeated struct {
	last, next time.Time // when it came last; from when on it is logged again
	pause      time.Duration
	since      int // how often it came since it was logged
}

// again tells whether a message is logged now, and how often it has come since it was logged.
func (r *repeats) again(key string, now time.Time) (log bool, since int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.said[key]
	if m == nil || now.Sub(m.last) > firstReminder { // it was over meanwhile
		if r.said == nil || len(r.said) >= maxRepeats {
			r.said = map[string]*repeated{}
		}
		r.said[key] = &repeated{last: now, next: now.Add(firstReminder), pause: firstReminder}
		return true, 0
	}
	m.last = now
	if now.Before(m.next) {
		m.since++
		return false, 0
	}
	since, m.since = m.since, 0
	m.pause = min(2*m.pause, lastReminder)
	m.next = now.Add(m.pause)
	return true, since
}
