package workload

import (
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	// oldAfter is the age at which a message becomes eligible for redelivery. With the tiny
	// archiving thresholds used in tests, a message of this age has already been archived.
	oldAfter = 500 * time.Millisecond
	// declareEvery is how long each of a stream's retention settings lasts.
	declareEvery = 1500 * time.Millisecond
)

// stream tracks the numbered messages of one consumer. It is shared by all workers.
type stream struct {
	consumer   string
	horizon    time.Duration  // maximum age at which a message is redelivered; 0 means no limit
	retentions []client.Spans // retention settings, declared in rotation

	mu        sync.Mutex
	sent      []time.Time // send times, indexed by message number
	declared  int
	declaring bool
	changed   time.Time
}

// add returns the number of a new message.
func (s *stream) add() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sent = append(s.sent, time.Now())
	return len(s.sent) - 1
}

// old returns the range of messages to redeliver.
func (s *stream) old() (from, to int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.horizon > 0 {
		from = s.olderThan(s.horizon)
	}
	return from, s.olderThan(oldAfter)
}

func (s *stream) olderThan(age time.Duration) int {
	n, _ := slices.BinarySearchFunc(s.sent, time.Now().Add(-age), time.Time.Compare)
	return n
}

// beginDeclaration returns the next retention periods if it is time to declare them. Only one
// caller at a time receives them, and that caller must call endDeclaration.
func (s *stream) beginDeclaration() (retention client.Spans, due bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	settled := len(s.retentions) <= 1 && s.declared == len(s.retentions)
	if settled || s.declaring || time.Since(s.changed) < declareEvery {
		return client.Spans{}, false
	}
	s.declaring = true
	return s.retentions[s.declared%len(s.retentions)], true
}

func (s *stream) endDeclaration(applied bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.declaring = false
	if applied {
		s.declared, s.changed = s.declared+1, time.Now()
	}
}
