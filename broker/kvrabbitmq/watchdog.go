package kvrabbitmq

import (
	"errors"
	"sync"
	"time"
)

const (
	maxSilence      = 10 * time.Second
	minReplacePause = 30 * time.Second
	maxReplacePause = 10 * time.Minute
)

var errSilentNode = errors.New("no confirmation from this node, so the connection is replaced; " +
	"check the queue and the cluster's status")

// watchdog aborts a session that confirms nothing, because a node that is cut off from its cluster
// still sends heartbeats. A queue that is unavailable on every node looks the same, so the pause
// between replacements doubles until that queue confirms a message.
type watchdog struct {
	mu           sync.Mutex
	confirmedAt  time.Time
	failing      *session // has had a failure since the last confirmation
	failingSince time.Time
	suspects     map[string]int // how many replacements each routing key has caused
	replacedAt   time.Time
}

// confirmed records that a queue has stored a message.
func (w *watchdog) confirmed(key string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.confirmedAt, w.failing = time.Now(), nil
	if w.suspects[key] > 0 {
		clear(w.suspects)
	}
}

// failed records a timeout or a rejection. A cut-off node rejects messages for a queue of which it
// has no replica.
func (w *watchdog) failed(s *session, key string, started time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.alive.Err() != nil || s.isBlocked() { // An alarm blocks publishers on every node.
		return
	}
	if w.failing != s {
		w.failing, w.failingSince = s, started
	}
	silence := min(time.Since(w.failingSince), time.Since(w.confirmedAt))
	if silence < maxSilence || time.Since(w.replacedAt) < w.pause(key) {
		return
	}
	if w.suspects == nil {
		w.suspects = map[string]int{}
	}
	w.suspects[key]++
	w.replacedAt = time.Now()
	s.abort(errSilentNode)
}

// pause is separate for each key, so that a full queue does not delay the others' failover. It also
// grows with the number of keys, because they may all lead to one queue.
func (w *watchdog) pause(key string) (pause time.Duration) {
	for range max(w.suspects[key], len(w.suspects)) {
		pause = min(max(2*pause, minReplacePause), maxReplacePause)
	}
	return pause
}
