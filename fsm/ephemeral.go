package fsm

import (
	"strings"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// ownedFlag is a bit in a record's deadline field. If it is set, the field holds the ID of the
// client that owns the key instead of a deadline. An ephemeral key has no TTL, so the field can be
// reused without changing the record format. Cluster time never reaches a value with this bit set.
const ownedFlag = 1 << 63

func ownerOf(deadline uint64) uint64 {
	if deadline&ownedFlag == 0 {
		return 0
	}
	return deadline &^ ownedFlag
}

// owner returns the client that owns the key, or 0 if the key is absent or not ephemeral.
func (p packed) owner() uint64 {
	if p == "" {
		return 0
	}
	return ownerOf(p.Deadline())
}

// ownedKey is an entry in the index of ephemeral keys. A range deletion leaves stale entries
// behind, because removing them would add work for every deleted key. Stale entries differ between
// replicas, so an entry must always be checked against the key space before it is used.
type ownedKey struct {
	client uint64
	key    string
}

func newOwnerIndex() cow.Index[ownedKey] {
	return cow.NewIndex(func(a, b ownedKey) bool {
		if a.client != b.client {
			return a.client < b.client
		}
		return a.key < b.key
	})
}

// index adds a key to the index of ephemeral keys, if it has an owner.
func (k *keyspace) index(p packed) {
	if client := p.owner(); client != 0 {
		// Clone the key, so that a stale index entry does not keep the value in memory.
		k.owners.Add(ownedKey{client, strings.Clone(p.Key())})
	}
}

func (k *keyspace) owns(o ownedKey) bool { return k.keys.Get(o.key).owner() == o.client }

// indexed returns a client's index entries, in key order.
func (k *keyspace) indexed(client uint64) (entries []ownedKey) {
	k.owners.Ascend(ownedKey{client: client}, func(o ownedKey) bool {
		if o.client != client {
			return false
		}
		entries = append(entries, o)
		return true
	})
	return entries
}

// ownsFewerThan reports whether a client owns fewer than limit ephemeral keys.
func (k *keyspace) ownsFewerThan(client, limit uint64) bool {
	entries := k.indexed(client)
	if uint64(len(entries)) < limit {
		return true
	}
	k.maybeStale = entries
	var owned uint64
	for _, o := range entries {
		if k.owns(o) {
			owned++
		}
	}
	return owned < limit
}

// pruneOwners removes the index entries that a command made stale or found to be stale. It must not
// run until the command is committed or rolled back, because a rollback can restore a key.
func (k *keyspace) pruneOwners() {
	prune := func(o ownedKey) {
		if o.client != 0 && !k.owns(o) {
			k.owners.Remove(o)
		}
	}
	if k.owners.Len() > 0 {
		for _, u := range k.undo {
			prune(ownedKey{u.before.owner(), u.key})
			prune(ownedKey{u.after.owner(), u.key})
		}
	}
	for _, o := range k.maybeStale {
		prune(o)
	}
	k.maybeStale = nil
}

// removeOwned removes the ephemeral keys of a closed or expired client and returns how many it
// removed.
func (k *keyspace) removeOwned(client uint64) (removed uint64) {
	for _, o := range k.indexed(client) {
		if k.owns(o) {
			k.remove(o.key)
			removed++
		}
		k.owners.Remove(o)
	}
	return removed
}

// removeAllOwned removes every ephemeral key.
func (k *keyspace) removeAllOwned(now uint64) {
	for o, ok := k.owners.Min(); ok; o, ok = k.owners.Min() {
		k.removeOwned(o.client)
	}
	k.keep(now, EventExpire)
}

// putEphemeral writes a key that belongs to the client whose request is being evaluated.
func (s *State) putEphemeral(key string, old *record, value []byte) *Response {
	if s.scratch.caller == 0 {
		return failed(InvalidCommand, 0, "ephemeral")
	}
	if s.keepsOwner(old) {
		return s.write(key, old, value, old.deadline)
	}
	limit := s.settings[EphemeralKeys]
	alreadyOwned := ownerOf(old.deadline) == s.scratch.caller
	if !alreadyOwned && !s.keys.ownsFewerThan(s.scratch.caller, limit) {
		return failed(EphemeralFull, limit, "ephemeral")
	}
	return s.write(key, old, value, ownedFlag|s.scratch.caller)
}
