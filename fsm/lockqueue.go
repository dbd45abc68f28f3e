package fsm

import (
	"slices"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// Values of [Response.Detail] that accompany InvalidCommand.
const (
	// DetailQueueKeyTTL means that a put tried to give a TTL to a key in a lock's queue.
	DetailQueueKeyTTL = "queue key ttl"
	// DetailQueueKeyTaken means that another key has the name that a new waiter needs.
	DetailQueueKeyTaken = "queue key taken"
)

// splitLockKey reverses lockKey, and reports whether the key has that form. It accepts bytes too,
// so that checking the key of every write needs no copy.
func splitLockKey[K string | []byte](key K) (name K, token uint64, ok bool) {
	at := len(key) - tokenDigits - len(lockSeparator)
	if at < 0 || key[at] != lockSeparator[0] {
		return name, 0, false
	}
	token, err := strconv.ParseUint(string(key[at+1:]), 10, 64)
	return key[:at], token, err == nil
}

// inQueue reports whether the key's name ends with its creation revision. Clients compute a lock's
// queue by the same rule, so it can never change.
func (r *record) inQueue() bool {
	_, token, ok := splitLockKey(r.key)
	return ok && r.exists() && token == r.create
}

// queueIndex lists the keys of all lock queues in descending order, so that the cost of finding a
// waiter's predecessors depends neither on the queue's length nor on other keys with its prefix.
// It is derived from the key space. While a command is pending, it can also list deleted keys.
type queueIndex struct {
	all     cow.Index[string]
	unowned cow.Index[string] // keys that no client owns, written below protectedQueueLevel
}

func newQueueIndex() queueIndex {
	descending := func(a, b string) bool { return a > b }
	return queueIndex{cow.NewIndex(descending), cow.NewIndex(descending)}
}

func (q queueIndex) copy() queueIndex { return queueIndex{q.all.Copy(), q.unowned.Copy()} }

// reindexQueueKey makes the queue index agree with the current record of a key.
func (k *keyspace) reindexQueueKey(key string) {
	if _, _, ok := splitLockKey(key); !ok {
		return
	}
	k.queues.all.Remove(key)
	k.queues.unowned.Remove(key)
	if r := k.keys.Get(key).unpack(); r.inQueue() {
		key = strings.Clone(key) // so that the index does not keep the value in memory
		k.queues.all.Add(key)
		if ownerOf(r.deadline) == 0 {
			k.queues.unowned.Add(key)
		}
	}
}

// reindexQueueRange removes the keys that a range deletion has removed from the queue index.
func (k *keyspace) reindexQueueRange(start, end string) {
	if end == "" {
		end, _ = k.queues.all.Min() // The index is in descending order, so this is the highest key.
	}
	var keys []string
	k.queues.all.Ascend(end, func(key string) bool { // This visits the keys from end down to start.
		keys = append(keys, key)
		return key >= start
	})
	for _, key := range keys {
		k.reindexQueueKey(key)
	}
}

// keysAhead returns up to limit keys of a lock's queue that precede the token, nearest first.
func (s *State) keysAhead(name string, token uint64, limit int) (keys []string) {
	lowest := lockKey(name, 0)
	s.keys.queues.all.Ascend(lockKey(name, token-1), func(key string) bool {
		if key < lowest {
			return false
		}
		// A longer key belongs to another lock whose name starts with this queue's prefix.
		sameLock := len(key) == len(lowest)
		if r := s.keys.get(key, s.time); sameLock && r.inQueue() {
			keys = append(keys, key)
		}
		return len(keys) < limit
	})
	return keys
}

// UnownedQueueKeys returns the number of keys that are in a lock's queue although no client owns
// them, and the token of one such key. They hold the lock until they are deleted.
func (s *State) UnownedQueueKeys() (count int, token uint64) {
	key, _ := s.keys.queues.unowned.Min()
	_, token, _ = splitLockKey(key)
	return s.keys.queues.unowned.Len(), token
}

// keepsOwner reports whether a write must leave the key with its present owner.
func (s *State) keepsOwner(old *record) bool {
	return ownerOf(old.deadline) != 0 && old.inQueue() && s.Level() >= protectedQueueLevel
}

// avoidQueueRevisions skips revisions until none of the operations can create a queue key, which is
// a key that ends with its creation revision. Rejecting such a write instead would break programs
// that number their keys. No change may be pending.
func (s *State) avoidQueueRevisions(ops ...Op) {
	if s.Level() < protectedQueueLevel {
		return
	}
	var tokens []uint64
	for i := range ops {
		if _, token, ok := splitLockKey(ops[i].Key); ok && ops[i].Kind.createsKey() {
			tokens = append(tokens, token)
		}
	}
	for slices.Contains(tokens, s.keys.revision+1) {
		s.keys.skipRevision()
	}
}

func (k Kind) createsKey() bool {
	return k == Put || k == PutEphemeral || k == Increment || k == IncrementWithMin || k == Append
}
