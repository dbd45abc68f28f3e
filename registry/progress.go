package registry

import (
	"cmp"
	"slices"
)

// Progress is a client's acknowledgement of responses.
type Progress struct {
	// First is the first outstanding sequence number. It acknowledges all lower ones.
	First uint64
	// Received selectively acknowledges responses whose sequence numbers are at or above
	// Progress.First. It frees their bytes, but not their overhead, while an earlier request is
	// still outstanding.
	Received []Range
}

// Range is an inclusive range of sequence numbers.
type Range struct{ Low, High uint64 }

// Keepalive records a keep-alive and the client's progress.
func (o *OpenClient) Keepalive(at LogPosition, progress Progress) Decision {
	if !validSequence(progress.First) {
		return refused(Invalid)
	}
	o.recordActivity(at)
	o.acknowledge(progress)
	return done(at)
}

// recordActivity restarts the client's TTL.
func (o *OpenClient) recordActivity(at LogPosition) { o.current.LastActive = at.Time }

// acknowledge applies a client's acknowledgements. A delayed request can carry outdated ones, which
// change nothing.
func (o *OpenClient) acknowledge(progress Progress) {
	if progress.First > o.current.First {
		o.deleteResponses(Range{o.current.First, progress.First - 1})
		o.current.First = progress.First
		o.current.next = max(o.current.next, progress.First)
		o.advanceNext()
	}
	for _, received := range disjoint(progress.Received) {
		o.dropBytes(received)
	}
}

// deleteResponses is safe only below the new value of Client.First, where a request is rejected as
// stale without its response.
func (o *OpenClient) deleteResponses(sequences Range) {
	for _, response := range o.registry.responsesOf(o.current.ID, sequences) {
		o.registry.responses.Delete(response.key())
		o.uncountResponse(response)
	}
}

// dropBytes drops the bytes of the stored responses in a range. It keeps their fingerprints and
// outcomes, so that the requests still cannot run again.
func (o *OpenClient) dropBytes(sequences Range) {
	for _, response := range o.registry.responsesOf(o.current.ID, sequences) {
		if response.dropped || response.kind != executed {
			continue
		}
		stripped := *response
		stripped.bytes = nil
		stripped.dropped = true
		o.registry.responses.Set(stripped.key(), &stripped)
		o.uncountResponse(response)
		o.countResponse(&stripped)
	}
}

// disjoint returns the ranges sorted and with overlaps removed, so that no stored response is
// visited twice, whatever ranges a client sends. It does not modify its argument.
func disjoint(ranges []Range) []Range {
	byLow := func(a, b Range) int { return cmp.Compare(a.Low, b.Low) }
	if !slices.IsSortedFunc(ranges, byLow) {
		ranges = slices.Clone(ranges)
		slices.SortStableFunc(ranges, byLow)
	}
	var result []Range
	var firstUncovered uint64 // the lowest sequence number above all ranges in result
	for _, given := range ranges {
		trimmed := Range{Low: max(given.Low, firstUncovered), High: min(given.High, MaxSequence)}
		if trimmed.Low <= trimmed.High {
			result = append(result, trimmed)
			firstUncovered = trimmed.High + 1
		}
	}
	return result
}
