package archive

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// keyList collects index keys in one buffer.
type keyList struct {
	buffer []byte
	spans  []keySpan
}

// keySpan locates a key. Keys with the same group have the same consumer, so that most comparisons
// need only the hash.
type keySpan struct {
	hash              uint64
	start, end, group uint32
}

func (l *keyList) addIndexKey(q inbox.Queue, hash messageHash, since uint64) {
	start := uint32(len(l.buffer))
	l.buffer = appendIndexKey(l.buffer, q, hash, since)
	next := keySpan{binary.BigEndian.Uint64(hash[:]), start, uint32(len(l.buffer)), start}
	if n, key := len(l.spans), l.at(next); n > 0 && bytes.HasPrefix(l.at(l.spans[n-1]), key[:consumerBytes(key)]) {
		next.group = l.spans[n-1].group
	}
	l.spans = append(l.spans, next)
}

func (l *keyList) at(span keySpan) []byte { return l.buffer[span.start:span.end] }

func (l *keyList) compare(a, b keySpan) int {
	if a.group == b.group && a.hash != b.hash {
		return cmp.Compare(a.hash, b.hash)
	}
	return bytes.Compare(l.at(a), l.at(b))
}

// sorted sorts the keys, removes repeated ones, and returns the rest.
func (l *keyList) sorted() []keySpan {
	slices.SortFunc(l.spans, l.compare)
	l.spans = slices.CompactFunc(l.spans, func(a, b keySpan) bool { return l.compare(a, b) == 0 })
	return l.spans
}
