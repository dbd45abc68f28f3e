package service

import (
	"slices"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxIdleFrames is the number of shared frames that are kept, without a charge, after their last
// watcher has sent them. Other watchers may be just about to.
const maxIdleFrames = 4

type frameKey struct {
	event  watch.EventID
	format string
}

// sharedFrame is the frame of one large event, which all of its watchers send. It is built, encoded
// and charged once.
type sharedFrame struct {
	key  frameKey
	cost int64
	// account is charged while the number of senders is not 0. Both are guarded by sharedFrames.mu.
	account budget.Account
	senders int

	build    sync.Once
	frame    *kvoncev1.WatchResponse
	encoding budget.Encoding
}

// frameOf returns the frame, and builds it from the batch if this is its first use.
func (f *sharedFrame) frameOf(b *watch.Batch) *kvoncev1.WatchResponse {
	f.build.Do(func() {
		memory := frameMemory{events: []fsm.Event{b.Events[0]}}
		f.frame = &kvoncev1.WatchResponse{Events: memory.convert(), Revision: b.Revision, Partial: b.Partial}
	})
	return f.frame
}

// sharedFrames holds the shared frames of a node.
type sharedFrames struct {
	mu     sync.Mutex
	frames map[frameKey]*sharedFrame
	idle   []*sharedFrame // oldest first
}

// join adds a sender to a frame that is being sent. If there is none, it returns nil, and the
// frame's cost if that is known.
func (s *sharedFrames) join(key frameKey) (f *sharedFrame, cost int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch f = s.frames[key]; {
	case f == nil:
		return nil, 0
	case f.senders == 0:
		return nil, f.cost
	}
	f.senders++
	return f, f.cost
}

// start adds a sender who has taken the frame's cost from the given account.
func (s *sharedFrames) start(key frameKey, account budget.Account, cost int64) *sharedFrame {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.frames[key]
	if f == nil {
		if s.frames == nil {
			s.frames = map[frameKey]*sharedFrame{}
		}
		f = &sharedFrame{key: key, cost: cost}
		s.frames[key] = f
	}
	if f.senders++; f.senders > 1 {
		account.Give(cost) // another watcher was faster
		return f
	}
	f.account = account
	s.idle = slices.DeleteFunc(s.idle, func(x *sharedFrame) bool { return x == f })
	return f
}

// leave removes a sender.
func (s *sharedFrames) leave(f *sharedFrame) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.senders--; f.senders > 0 {
		return
	}
	f.account.Give(f.cost)
	if s.idle = append(s.idle, f); len(s.idle) > maxIdleFrames {
		delete(s.frames, s.idle[0].key)
		s.idle = slices.Delete(s.idle, 0, 1)
	}
}
