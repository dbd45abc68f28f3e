package fsm

import (
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// A lock is a queue of ephemeral keys. Each key's name consists of the lock's name and the revision
// at which the key was created, so the keys sort in arrival order. The first key holds the lock,
// and its revision is the fencing token.
const (
	// MaxLockTTL is the longest TTL that a client may have when it joins a lock's queue, in
	// milliseconds. It is a constant rather than a setting, because a restored cluster cannot know
	// whether a setting was changed in the part of the log that was lost.
	MaxLockTTL = 60 * second
	// maxPredecessors is the maximum number of keys ahead of a new waiter in the queue that are
	// returned to that waiter.
	maxPredecessors = 8

	lockSeparator = "#"
	tokenDigits   = 20
)

func lockKey(name string, token uint64) string {
	return fmt.Sprintf("%s%s%0*d", name, lockSeparator, tokenDigits, token)
}

// LockRange returns the range of keys that holds the queue of a lock.
func LockRange(name []byte) (start, end string) {
	return string(name) + lockSeparator, string(name) + string(lockSeparator[0]+1)
}

// joinLock appends the calling client to a lock's queue. The result contains the fencing token and
// the nearest preceding keys.
func (s *State) joinLock(o *Op, out *OpResult) *Response {
	if client, ok := s.clients.Client(s.scratch.caller); ok && client.TTL > MaxLockTTL {
		return failed(InvalidCommand, MaxLockTTL, "client ttl_ms")
	}
	if s.time < s.locksFrom {
		return failed(LocksSuspended, s.locksFrom-s.time, "lock")
	}
	name := string(o.Key)
	token := s.keys.revision + 1 // the revision at which the key will be created
	key := lockKey(name, token)
	if failure := s.checkKey([]byte(key)); failure != nil {
		return failure
	}
	if old := s.keys.get(key, s.time); old.exists() {
		if !old.inQueue() && s.Level() >= protectedQueueLevel {
			return failed(InvalidCommand, 0, DetailQueueKeyTaken)
		}
		return failed(InvalidCommand, 0, "lock") // The same transaction has already joined this queue.
	}
	ahead := s.keysAhead(name, token, maxPredecessors+1)
	if o.Kind == TryLock && len(ahead) > 0 {
		return failed(LockHeld, 0, "lock")
	}
	out.Number = int64(token)
	out.Page = true
	out.More = len(ahead) > maxPredecessors
	nearest := ahead[:min(len(ahead), maxPredecessors)]
	for _, predecessor := range slices.Backward(nearest) { // The result is in queue order.
		out.Keys = append(out.Keys, KeyValue{Key: []byte(predecessor)})
	}
	return s.putEphemeral(key, &record{}, o.Value)
}

// checkLock fails unless a key is the first in its queue.
func (s *State) checkLock(key string) *Response {
	name, token, _ := splitLockKey(key)
	r := s.keys.get(key, s.time)
	holdsLock := r.inQueue() && len(s.keysAhead(name, token, 1)) == 0
	if !holdsLock {
		return failed(LockLost, 0, "lock")
	}
	return nil
}

// locksRecord encodes the cluster time at which a restored cluster starts granting locks. A cluster
// that was never restored has no such record.
func (s *State) locksRecord() []byte { return canon.AppendUint(nil, s.locksFrom) }

func (s *State) locksDigest() uint64 {
	if s.locksFrom == 0 {
		return 0
	}
	return cow.Hash(kindLocks, s.locksRecord())
}

func (s *State) loadLocks(b []byte) error {
	r := canon.NewReader(b)
	from := r.Uint()
	if from == 0 || s.locksFrom != 0 {
		r.Fail(canon.ErrNotCanonical)
	}
	s.locksFrom = from
	return r.Done()
}
