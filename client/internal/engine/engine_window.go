package engine

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// ackThresholdBytes is the threshold for explicit acknowledgements. When the responses stored
	// beyond the first outstanding sequence number reach this total size, the client acknowledges
	// them, so that the cluster can discard them.
	ackThresholdBytes = 256 << 10
	// maxAckRanges is the maximum number of ranges that one request may acknowledge.
	maxAckRanges = 64
	// responseOverhead is the fixed number of bytes that the cluster counts for each stored
	// response, in addition to its size.
	responseOverhead = 128
)

// window assigns sequence numbers to requests and tracks which are resolved. A request is resolved
// when the cluster has applied, failed or cancelled it, when its outcome can no longer be
// determined, or when all of its attempts were rejected and no more will be sent. Driver.mu
// guards the window.
type window struct {
	// width is the maximum number of sequence numbers in use, starting at w.first.
	width uint64
	// first is the lowest unresolved sequence number. All lower ones are resolved.
	first uint64
	// entries has one element for each assigned sequence number, starting at w.first. The first
	// element, if any, is unresolved.
	entries []entry
	// unresolved counts the entries that are not resolved.
	unresolved int
	// unackedBytes estimates the total size of the resolved responses that the cluster still stores
	// because they have not been acknowledged.
	unackedBytes int
}

type entry struct {
	resolved bool
	// acked reports that the client has acknowledged the response, so the cluster may discard it.
	acked bool
	// storedBytes estimates the size of the stored response. It is keepResponse if the client must
	// not acknowledge the response early.
	storedBytes int
}

// keepResponse marks a sequence number whose stored response, if any, must be retained until the
// first outstanding sequence number passes it.
const keepResponse = -1

func newWindow(width uint64) *window { return &window{width: max(width, 1), first: 1} }

// next returns the sequence number that will be assigned next.
func (w *window) next() uint64 { return w.first + uint64(len(w.entries)) }

// hasCapacity reports whether the window has space for another sequence number.
func (w *window) hasCapacity() bool { return uint64(len(w.entries)) < w.width }

// assign allocates and returns the next sequence number.
func (w *window) assign() uint64 {
	seq := w.next()
	w.entries = append(w.entries, entry{})
	w.unresolved++
	return seq
}

// resolve marks a sequence number as resolved, and advances w.first past all resolved entries.
// storedBytes is the estimated size of the stored response, or keepResponse.
func (w *window) resolve(seq uint64, storedBytes int) {
	inWindow := seq >= w.first && seq < w.next()
	if !inWindow || w.entries[seq-w.first].resolved {
		return
	}
	w.entries[seq-w.first] = entry{resolved: true, storedBytes: storedBytes}
	w.unresolved--
	w.unackedBytes += max(storedBytes, 0)
	for len(w.entries) > 0 && w.entries[0].resolved {
		w.unackedBytes -= w.entries[0].unackedBytes()
		w.entries = w.entries[1:]
		w.first++
	}
}

// unackedBytes returns the size of the entry's stored response, or 0 if it is acknowledged or must
// be kept.
func (e *entry) unackedBytes() int {
	if e.acked {
		return 0
	}
	return max(e.storedBytes, 0)
}

// takeAcks returns the ranges of sequence numbers whose responses the cluster may discard, and
// marks them as acknowledged. It returns nil if those responses total less than ackThresholdBytes.
// The ranges are sorted and not adjacent.
func (w *window) takeAcks() []*kvoncev1.SequenceRange {
	if w.unackedBytes < ackThresholdBytes {
		return nil
	}
	ranges := w.ranges()
	if len(ranges) > maxAckRanges {
		// Keep the ranges that free the most bytes.
		slices.SortFunc(ranges, func(a, b seqRange) int { return cmp.Compare(b.bytes, a.bytes) })
		ranges = ranges[:maxAckRanges]
		slices.SortFunc(ranges, func(a, b seqRange) int { return cmp.Compare(a.low, b.low) })
	}
	out := make([]*kvoncev1.SequenceRange, len(ranges))
	for i, r := range ranges {
		w.markAcked(r)
		out[i] = &kvoncev1.SequenceRange{Low: r.low, High: r.high}
	}
	return out
}

// seqRange is an inclusive range of sequence numbers and the total size of their unacknowledged
// responses.
type seqRange struct {
	low, high uint64
	bytes     int
}

// ranges returns the runs of consecutive sequence numbers that may be acknowledged, in order.
func (w *window) ranges() (found []seqRange) {
	for i := range w.entries {
		entry := &w.entries[i]
		if !entry.resolved || entry.storedBytes == keepResponse {
			continue
		}
		seq := w.first + uint64(i)
		last := len(found) - 1
		extendsLast := last >= 0 && found[last].high+1 == seq
		if extendsLast {
			found[last].high = seq
			found[last].bytes += entry.unackedBytes()
		} else {
			found = append(found, seqRange{low: seq, high: seq, bytes: entry.unackedBytes()})
		}
	}
	return found
}

func (w *window) markAcked(r seqRange) {
	for seq := r.low; seq <= r.high; seq++ {
		e := &w.entries[seq-w.first]
		w.unackedBytes -= e.unackedBytes()
		e.acked = true
	}
}

// resetAcks marks all responses as unacknowledged, so that the acknowledgements are sent again. It
// is needed after a stream breaks or the cluster's response quota is exhausted.
func (w *window) resetAcks() {
	w.unackedBytes = 0
	for i := range w.entries {
		w.entries[i].acked = false
		w.unackedBytes += w.entries[i].unackedBytes()
	}
}
