// Package logthrottle limits how often a recurring event is logged.
package logthrottle

import (
	"maps"
	"sync"
	"time"
)

const (
	// Interval is the minimum time between two log lines with the same key.
	Interval = time.Minute
	// maxKeys limits the number of tracked keys, to bound memory use. All keys beyond the limit
	// share one entry.
	maxKeys = 1024
)

// Throttle decides which occurrences of an event to log. With the zero value, each key is logged at
// most once per Interval. A Throttle is safe for concurrent use.
type Throttle struct {
	// MaxInterval enables backoff: the interval doubles up to this value while an event recurs, and
	// resets when the event stops for longer than Interval.
	MaxInterval time.Duration

	mu     sync.Mutex
	events map[string]*event
}

type event struct {
	seen, logged time.Time
	interval     time.Duration
	suppressed   int
}

// Allow reports whether to log an event now. If so, it also returns the number of occurrences that
// were suppressed since the event was last logged. That count is reset when the event stops for
// longer than Interval.
func (t *Throttle) Allow(key string, now time.Time) (ok bool, suppressed int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key = t.slot(key, now)
	e := t.events[key]
	if e == nil || now.Sub(e.seen) > Interval {
		t.events[key] = &event{seen: now, logged: now, interval: Interval}
		return true, 0
	}
	e.seen = now
	if now.Sub(e.logged) < e.interval {
		e.suppressed++
		return false, 0
	}
	suppressed, e.suppressed = e.suppressed, 0
	e.logged, e.interval = now, max(Interval, min(2*e.interval, t.MaxInterval))
	return true, suppressed
}

// slot returns the key under which to track an event. This is the event's own key, or the shared
// key if the table is full of recent events.
func (t *Throttle) slot(key string, now time.Time) string {
	if t.events == nil {
		t.events = map[string]*event{}
	}
	if t.events[key] == nil && len(t.events) >= maxKeys {
		maps.DeleteFunc(t.events, func(_ string, e *event) bool { return now.Sub(e.seen) >= Interval })
		if len(t.events) >= maxKeys {
			return ""
		}
	}
	return key
}
