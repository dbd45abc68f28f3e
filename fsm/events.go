package fsm

import (
	"iter"
	"strings"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// EventType specifies how a key changed.
type EventType uint8

// Event types.
const (
	EventPut EventType = iota + 1
	EventDelete
	// EventExpire means that the key's TTL has passed, or that the client that owned the key has
	// expired.
	EventExpire
)

// Event is a change of one key. All replicas produce the same events in the same order.
type Event struct {
	Type     EventType
	Revision uint64
	data     string // the packed record for EventPut, or just the key for other event types
}

// Key returns the key that changed.
func (e *Event) Key() string {
	if e.Type == EventPut {
		return packed(e.data).Key()
	}
	return e.data
}

// Put returns the value and metadata of an EventPut event. For other events it returns zero values.
func (e *Event) Put() (value string, createRevision, version uint64) {
	if e.Type != EventPut {
		return "", 0, 0
	}
	r := packed(e.data).unpack()
	return r.value, r.create, r.version
}

// Size returns the approximate memory that the event retains, in bytes.
func (e *Event) Size() int { return eventOverhead + len(e.data) }

const eventOverhead = 40

// Mutation describes the change that one operation made to the key space. Recording a mutation
// takes constant time, even for a range deletion. Any goroutine may expand a mutation into events.
type Mutation struct {
	// event has type 0 if the revision was skipped, and no key if deleted is set.
	event   Event
	deleted *deletedRange // nil unless the mutation is a range deletion
}

// deletedRange refers to the key space as it was before a range was deleted.
type deletedRange struct {
	keys       *cow.Ranges[packed]
	start, end string
	now        uint64
}

// Revision returns the revision of the mutation's events.
func (m *Mutation) Revision() uint64 { return m.event.Revision }

// Size returns the approximate memory use of the mutation, excluding the keys of a deleted range.
func (m *Mutation) Size() int { return m.event.Size() }

// Range returns a range that contains all keys of the mutation. An empty end means unbounded.
func (m *Mutation) Range() (start, end string) {
	if m.deleted != nil {
		return m.deleted.start, m.deleted.end
	}
	return m.event.Key(), m.event.Key() + "\x00"
}

// Events yields the mutation's events in key order. The events do not keep deleted values in
// memory.
func (m *Mutation) Events(yield func(Event) bool) {
	event := m.event
	if deleted := m.deleted; deleted != nil {
		ascendRange(deleted.keys, deleted.start, deleted.end, func(r record) bool {
			event.data = strings.Clone(r.key)
			if r.expired(deleted.now) {
				return true // A range deletion leaves expired keys to expiry.
			}
			return yield(event)
		})
		return
	}
	if event.Type != EventPut {
		event.data = strings.Clone(event.data)
	}
	if event.Type != 0 { // see skipRevision
		yield(event)
	}
}

// MaxMutationBytes is the size above which unpublished mutations are dropped, which resets watches.
// Each holds a whole value, so small appends to a large one could otherwise exhaust a node's
// memory.
const MaxMutationBytes = 128 * mib

// Mutations returns the key space changes made by the last call of [State.Apply], in order. The
// slice is valid until the next call. It lacks the earliest revisions if they exceeded
// [MaxMutationBytes].
func (s *State) Mutations() []Mutation { return s.keys.mutations }

func (k *keyspace) clearMutations() {
	clear(k.mutations)
	k.mutations = k.mutations[:0]
	k.mutationBytes = 0
}

// recordMutations derives the mutations of a revision from its undo list.
func (k *keyspace) recordMutations(now uint64, removal EventType) {
	if k.mutationBytes > MaxMutationBytes {
		k.clearMutations()
	}
	add := func(t EventType, data string, deleted *deletedRange) {
		event := Event{t, k.revision, data}
		k.mutations = append(k.mutations, Mutation{event, deleted})
		k.mutationBytes += event.Size()
	}
	for i := range k.undo {
		change := &k.undo[i]
		switch {
		case change.expiryOnly:
			continue
		case change.deleted != nil:
			add(EventDelete, "", change.deleted)
		case change.before.expired(now):
			// This case includes an expired key that was overwritten before it was removed.
			add(EventExpire, change.key, nil)
		case change.after == "":
			add(removal, change.key, nil)
		}
		if change.after != "" {
			add(EventPut, string(change.after), nil)
		}
	}
}

// Listing returns the keys in [start, end) as of the state's revision. The iterator keeps only the
// key space in memory, not the whole state. Keys that have expired but have not been removed yet
// are included only if withExpired is set. The expiry events for such keys have not been emitted
// yet.
func (s *State) Listing(start, end string, withExpired bool) iter.Seq[KeyValue] {
	keys := s.keys.keys
	now := s.time
	return func(yield func(KeyValue) bool) {
		ascendRange(keys, start, end, func(r record) bool {
			if !r.expired(now) {
				return yield(r.keyValue(now))
			}
			if withExpired {
				// Report the key as it was just before it expired, with a TTL of 1 ms.
				return yield(r.keyValue(r.deadline - 1))
			}
			return true
		})
	}
}

// ascendRange calls f for each record in [start, end), including expired ones, until f returns
// false. An empty end means unbounded.
func ascendRange(keys *cow.Ranges[packed], start, end string, f func(record) bool) {
	keys.Ascend(start, func(p packed) bool {
		inRange := end == "" || p.Key() < end
		return inRange && f(p.unpack())
	})
}
