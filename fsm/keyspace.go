package fsm

import (
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// Record kinds used in snapshots and digests, in addition to those of the registry; see
// registry.KindClient. Kinds 4 to 8 are reserved for inbox records that expire, and 20 to 31 for
// other inbox records.
const (
	kindKey     = 3
	kindAnchors = 14
	kindLocks   = 15
	kindNode    = 17
	kindHead    = 18
	kindAccess  = 19
)

// keyspace is the ordered key-value map. Changes are pending until the keep method commits them or
// the discard method rolls them back.
type keyspace struct {
	keys *cow.Ranges[packed] // includes the pending changes, and expired keys that await removal
	// revision is the last committed revision. Pending writes carry revision+1.
	revision uint64
	// undo lists the pending changes, oldest first. It is empty between commands.
	undo    []undo
	scratch []byte // buffer for encoding a record

	// The indexes are derived from keys, so neither snapshots nor the digest include them.
	owners     cow.Index[ownedKey] // every ephemeral key, and possibly stale entries
	maybeStale []ownedKey          // see pruneOwners
	queues     queueIndex

	mutations     []Mutation // changes made by the entry being applied, in order of revision
	mutationBytes int        // approximate size of mutations; see MaxMutationBytes
}

// undo records how to roll back one change: the previous record of a key, or the whole map before a
// range deletion.
type undo struct {
	key           string
	before, after packed        // "" if the key is absent
	deleted       *deletedRange // set only for a range deletion, which sets no other field
	expiryOnly    bool          // the change is a refresh, which has neither a revision nor an event
}

func newKeyspace() keyspace {
	return keyspace{keys: cow.NewRanges[packed](kindKey), owners: newOwnerIndex(), queues: newQueueIndex()}
}

func (k *keyspace) copy() keyspace {
	return keyspace{keys: k.keys.Copy(), owners: k.owners.Copy(), queues: k.queues.copy(), revision: k.revision}
}

// get returns the record for key, or the zero record if the key is absent or has expired.
func (k *keyspace) get(key string, now uint64) record {
	if r := k.keys.Get(key).unpack(); !r.expired(now) {
		return r
	}
	return record{}
}

// set stores a record with the given value. All changes to keys go through the methods set,
// setDeadline, remove and removeRange.
func (k *keyspace) set(r *record, value []byte) {
	k.scratch = r.appendWithValue(k.scratch[:0], value)
	after := packed(k.scratch)
	key := after.Key()
	before := k.keys.Set(after)
	k.index(after)
	k.reindexQueueKey(key)

	// Reuse the undo entry of the previous write, so that repeated appends do not retain every
	// intermediate value. A change of owner needs its own entry, so that pruneOwners sees both.
	last := k.lastUndoOf(key)
	reusable := last != nil && last.after != "" && last.after.owner() == after.owner()
	if reusable {
		last.after = after
		last.expiryOnly = false
		return
	}
	k.undo = append(k.undo, undo{key: key, before: before, after: after})
}

// lastUndoOf returns the latest pending change if it is a change of the given key, or else nil.
func (k *keyspace) lastUndoOf(key string) *undo {
	if n := len(k.undo); n > 0 && k.undo[n-1].key == key {
		return &k.undo[n-1]
	}
	return nil
}

// setDeadline changes only the expiry of an existing key that is neither ephemeral nor in a queue.
func (k *keyspace) setDeadline(r record, deadline uint64) {
	r.deadline = deadline
	k.scratch = r.appendWithValue(k.scratch[:0], []byte(r.value))
	after := packed(k.scratch)
	before := k.keys.Set(after)
	if last := k.lastUndoOf(r.key); last != nil {
		last.after = after
		return
	}
	k.undo = append(k.undo, undo{key: after.Key(), before: before, after: after, expiryOnly: true})
}

func (k *keyspace) remove(key string) {
	old := k.keys.Delete(key)
	if old != "" {
		k.undo = append(k.undo, undo{key: old.Key(), before: old})
	}
}

// removeRange removes the unexpired keys in [start, end) and returns how many it removed. An empty
// end means unbounded.
func (k *keyspace) removeRange(start, end string, now uint64) uint64 {
	before := k.keys.Copy()
	n := k.keys.DeleteRange(start, end, now)
	if n > 0 {
		k.undo = append(k.undo, undo{deleted: &deletedRange{before, start, end, now}})
	}
	return uint64(n)
}

// needsRevision reports whether any pending change is more than a refresh.
func (k *keyspace) needsRevision() bool {
	return slices.ContainsFunc(k.undo, func(u undo) bool { return !u.expiryOnly })
}

// keep commits the pending changes as at most one revision. The removal argument is the event type
// to report for keys that were removed before their TTL had passed.
func (k *keyspace) keep(now uint64, removal EventType) {
	if k.needsRevision() {
		k.revision++
		k.recordMutations(now, removal)
	}
	for i := range k.undo {
		switch u := &k.undo[i]; {
		case u.deleted != nil:
			k.reindexQueueRange(u.deleted.start, u.deleted.end)
		case u.after == "": // the set method has already indexed the other keys
			k.reindexQueueKey(u.key)
		}
	}
	k.clearUndo()
}

// skipRevision uses up a revision without changing a key. The revision gets a mutation without
// events, because watchers treat a missing revision as lost history.
func (k *keyspace) skipRevision() {
	k.revision++
	k.mutations = append(k.mutations, Mutation{event: Event{Revision: k.revision}})
}

// discard rolls back the pending changes.
func (k *keyspace) discard() {
	for i := len(k.undo) - 1; i >= 0; i-- {
		switch u := k.undo[i]; {
		case u.deleted != nil:
			k.keys = u.deleted.keys
		case u.before != "":
			k.keys.Set(u.before)
		default:
			k.keys.Delete(u.key)
		}
	}
	for i := range k.undo {
		k.reindexQueueKey(k.undo[i].key)
	}
	k.clearUndo()
}

// clearUndo empties the undo list. It keeps the list's capacity but releases the records in it.
func (k *keyspace) clearUndo() {
	k.pruneOwners()
	clear(k.undo)
	k.undo = k.undo[:0]
}

// load adds a key record from a snapshot. The records must arrive in key order.
func (k *keyspace) load(b []byte) error {
	stored, err := pack(b)
	if err != nil {
		return fmt.Errorf("key record: %w", err)
	}
	r := stored.unpack()
	revisionsInOrder := 0 < r.create && r.create <= r.mod && r.mod <= k.revision
	if !revisionsInOrder || !r.exists() {
		return fmt.Errorf("key %q has invalid revisions (created %d, modified %d, current %d)",
			r.key, r.create, r.mod, k.revision)
	}
	pushed := k.keys.Push(stored)
	if !pushed {
		return fmt.Errorf("key %q is duplicated or out of order", stored.Key())
	}
	k.index(stored)
	k.reindexQueueKey(stored.Key())
	return nil
}
