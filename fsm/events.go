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
	event   Event
	deleted *deletedRange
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
	e := m.event
	if d := m.deleted; d != nil {
		ascendRange(d.keys, d.start, d.end, func(r record) bool {
			e.data = strings.Clone(r.key)
			return r.expired(d.now) || yield(e)
		})
		return
	}
	if e.Type != EventPut {
		e.data = strings.Clone(e.data)
	}
	if e.Type != 0 { // see skipRevision
		yield(e)
	}
}

// MaxMutationBytes is the size above which unpublished mutations are dropped, which resets watches.
// Each holds a whole value, so small appends to a large one could otherwise exhaust a node's memory.
const MaxMutationBytes = 128 * mib

// Mutations returns the key space changes made by the last call of [State.Apply], in order. The
// slice is valid until the next call. It lacks the earliest revisions if they exceeded
// [MaxMutationBytes].
func (s *State) Mutations() []Mutation { return s.keys.mutations }

func (k *keyspace) clearMutations() {
	clear(k.mutations)
	k.mutations, k.mutationBytes = k.mutations[:0], 0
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
		u := &k.undo[i]
		switch {
		case u.expiryOnly:
			continue
		case u.deleted != nil:
			add(EventDelete, "", u.deleted)
		case u.before.expired(now): // This case includes an expired key that was overwritten before it was removed.
			add(EventExpire, u.key, nil)
		case u.after == "":
			add(removal, u.key, nil)
		}
		if u.after != "" {
			add(EventPut, string(u.after), nil)
		}
	}
}

// Listing returns the keys in [start, end) as of the state's revision. The iterator keeps only the
// key space in memory, not the whole state. Keys that have expired but have not been removed yet
// are included only if withExpired is set. The expiry events for such keys have not been emitted
// yet.
func (s *State) Listing(start, end string, withExpired bool) iter.Seq[KeyValue] {
	keys, now := s.keys.keys, s.time
	return func(yield func(KeyValue) bool) {
		ascendRange(keys, start, end, func(r record) bool {
			if !r.expired(now) {
				return yield(r.keyValue(now))
			}
			return !withExpired || yield(r.keyValue(r.deadline-1))
		})
	}
}

func ascendRange(keys *cow.Ranges[packed], start, end string, f func(record) bool) {
	keys.Ascend(start, func(p packed) bool { return (end == "" || p.Key() < end) && f(p.unpack()) })
}
