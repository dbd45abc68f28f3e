package fsm

// EphemeralKey describes a key that belongs to a client or is in a lock's queue.
type EphemeralKey struct {
	Key string
	// Client is the owner, or 0 for one of the [State.UnownedQueueKeys].
	Client uint64
	// Lock and Token are the lock's name and the fencing token. Token is 0 if the key is in no
	// queue.
	Lock  string
	Token uint64
	// Held reports whether the key is the first in its queue.
	Held bool
}

// EachEphemeralKey calls f for each of a client's keys in order, starting at the given key, until f
// returns false.
func (s *State) EachEphemeralKey(client uint64, from string, f func(EphemeralKey) bool) {
	s.keys.owners.Ascend(ownedKey{client, from}, func(o ownedKey) bool {
		if o.client != client {
			return false
		}
		r := s.keys.get(o.key, s.time)
		if ownerOf(r.deadline) != client {
			return true // Skip a stale index entry.
		}
		return f(s.describeKey(&r))
	})
}

// EachQueueKey is like [State.EachEphemeralKey] for the holders and waiters of all locks.
func (s *State) EachQueueKey(from string, f func(EphemeralKey) bool) {
	s.keys.queues.all.Descend(from, func(key string) bool { // The index is in descending order.
		r := s.keys.get(key, s.time)
		if !r.inQueue() {
			return true
		}
		return f(s.describeKey(&r))
	})
}

func (s *State) describeKey(r *record) EphemeralKey {
	k := EphemeralKey{Key: r.key, Client: ownerOf(r.deadline)}
	if r.inQueue() {
		k.Lock, k.Token, _ = splitLockKey(r.key)
		k.Held = len(s.keysAhead(k.Lock, k.Token, 1)) == 0
	}
	return k
}
