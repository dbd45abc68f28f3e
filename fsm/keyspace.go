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
	keys       *cow.Ranges[packed]
	revision   uint64
	undo       []undo
	scratch    []byte // buffer for encoding a record
	owners     cow.Index[ownedKey]
	maybeStale []ownedKey // see pruneOwners
	queues     queueIndex

	mutations     []Mutation // changes made by the entry being applied
	mutationBytes int
}

// undo records how to roll back one change: the previous record of a key, or the whole map before a
// range deletion.
type undo struct {
	key           string
	before, after packed // "" if the key is absent
	deleted       *deletedRange
	expiryOnly    bool // the change is a refresh, which has neither a revision nor an event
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
	p := packed(k.scratch)
	key, old := p.Key(), k.keys.Set(p)
	k.index(p)
	k.reindexQueueKey(key)
	if n := len(k.undo); n > 0 && k.undo[n-1].key == key && k.undo[n-1].after != "" && k.undo[n-1].after.owner() == p.owner() {
		// Reuse the undo entry, so that repeated appends do not retain every intermediate value.
		k.undo[n-1].after, k.undo[n-1].expiryOnly = p, false
		return
	}
	k.undo = append(k.undo, undo{key: key, before: old, after: p})
}

// setDeadline changes only the expiry of an existing key that is neither ephemeral nor in a queue.
func (k *keyspace) setDeadline(r record, deadline uint64) {
	r.deadline = deadline
	k.scratch = r.appendWithValue(k.scratch[:0], []byte(r.value))
	p := packed(k.scratch)
	old := k.keys.Set(p)
	if n := len(k.undo); n > 0 && k.undo[n-1].key == r.key {
		k.undo[n-1].after = p
		return
	}
	k.undo = append(k.undo, undo{key: p.Key(), before: old, after: p, expiryOnly: true})
}

func (k *keyspace) remove(key string) {
	if old := k.keys.Delete(key); old != "" {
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

func (k *keyspace) load(b []byte) error {
	p, err := pack(b)
	if err != nil {
		return fmt.Errorf("key record: %w", err)
	}
	if r := p.unpack(); r.create == 0 || r.create > r.mod || r.mod > k.revision || r.version == 0 {
		return fmt.Errorf("key %q has invalid revisions (created %d, modified %d, current %d)", r.key, r.create, r.mod, k.revision)
	}
	if !k.keys.Push(p) {
		return fmt.Errorf("key %q is duplicated or out of order", p.Key())
	}
	k.index(p)
	k.reindexQueueKey(p.Key())
	return nil
}
