package kvsqs

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/consume"
)

// memoryStore records message keys for tests on virtual time. An in-process cluster would import
// Raft, which "go mod tidy" would then have to resolve for every user of this package.
type memoryStore struct {
	rejects func(key string) bool // may be nil

	mu      sync.Mutex
	applied map[string]bool
}

func newMemoryStore() *memoryStore { return &memoryStore{applied: map[string]bool{}} }

func (s *memoryStore) consumer() consume.Store {
	return consume.Store{
		Consumer: "debits", Logger: slog.New(slog.DiscardHandler),
		CanReplay: func(context.Context, consume.Message, time.Duration) (bool, error) { return true, nil },
		NewTask: func(m consume.Message, _ consume.Supervisor) consume.Task {
			return func(context.Context) consume.Attempt { return s.attempt(m.Key) }
		},
	}
}

func (s *memoryStore) attempt(key string) consume.Attempt {
	if s.rejects != nil && s.rejects(key) {
		err := &consume.Error{Op: "process", Code: "DEAD", Outcome: consume.NotApplied}
		return consume.Attempt{Action: consume.ActionDeadLetter, Err: err}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	duplicate := s.applied[key]
	s.applied[key] = true
	return consume.Attempt{Action: consume.ActionAck, Applied: !duplicate}
}
