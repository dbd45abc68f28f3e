package service

import (
	"iter"
	"slices"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// listingFrameBytes is the size at which a listing starts a new frame.
	listingFrameBytes = 48 << 10
	// maxPooledBytes is a size limit that keeps the buffer for a rare large value from being
	// pooled.
	maxPooledBytes = 256 << 10
)

// frameMemory holds the buffers from which one frame of changes is built. Every watcher builds its
// own frames, so the buffers are pooled; an idle watcher holds none.
type frameMemory struct {
	events   []fsm.Event
	bytes    []byte
	messages []*kvoncev1.Event
}

var frameMemories = sync.Pool{New: func() any { return &frameMemory{} }}

func (m *frameMemory) release() {
	clear(m.events)
	if m.events = m.events[:0]; cap(m.bytes) <= maxPooledBytes {
		frameMemories.Put(m)
	}
}

// convert returns the protobuf messages for m.events. The messages are valid until the release
// method is called.
func (m *frameMemory) convert() []*kvoncev1.Event {
	size := 0
	for i := range m.events {
		size += m.events[i].Size()
	}
	m.bytes = slices.Grow(m.bytes[:0], size)
	for len(m.messages) < len(m.events) {
		m.messages = append(m.messages, &kvoncev1.Event{Kv: &kvoncev1.KeyValue{}})
	}
	for i := range m.events {
		e, kv := &m.events[i], m.messages[i].Kv
		var value string
		value, kv.CreateRevision, kv.Version = e.Put()
		kv.Key, kv.Value, kv.ModRevision = m.copyOf(e.Key()), m.copyOf(value), e.Revision
		m.messages[i].Type = kvoncev1.Event_Type(e.Type) // a test checks that the enum values match
	}
	return m.messages[:len(m.events)]
}

func (m *frameMemory) copyOf(s string) []byte {
	m.bytes = append(m.bytes, s...)
	return m.bytes[len(m.bytes)-len(s):]
}

// listingFrames splits a listing into one or more frames. All frames except the last are marked as
// partial.
func listingFrames(listing iter.Seq[fsm.KeyValue]) iter.Seq[*kvoncev1.WatchResponse] {
	const keyOverhead = 32
	return func(yield func(*kvoncev1.WatchResponse) bool) {
		var events []*kvoncev1.Event
		size := 0
		for kv := range listing {
			if size >= listingFrameBytes {
				if !yield(&kvoncev1.WatchResponse{Events: events, Partial: true}) {
					return
				}
				events, size = nil, 0
			}
			events = append(events, &kvoncev1.Event{Type: kvoncev1.Event_PUT, Kv: keyValueTo(&kv)})
			size += len(kv.Key) + len(kv.Value) + keyOverhead
		}
		yield(&kvoncev1.WatchResponse{Events: events})
	}
}

func withoutValues(listing iter.Seq[fsm.KeyValue]) iter.Seq[fsm.KeyValue] {
	return func(yield func(fsm.KeyValue) bool) {
		listing(func(kv fsm.KeyValue) bool { kv.Value = nil; return yield(kv) })
	}
}
