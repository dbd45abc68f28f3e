package registry

import (
	"bytes"
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// responseKey identifies a stored response. Keys are ordered by client and sequence number.
type responseKey struct{ client, seq uint64 }

func (a responseKey) less(b responseKey) bool {
	if a.client != b.client {
		return a.client < b.client
	}
	return a.seq < b.seq
}

// responseKind describes how a stored response was produced.
type responseKind uint8

const (
	executed  responseKind = 1 // the command ran, whether or not it had an effect
	cancelled responseKind = 2 // the client cancelled the request before it ran
	tooLarge  responseKind = 3 // the response exceeded the whole quota
)

// storedResponse is the record of a decided request, kept to deduplicate retries.
type storedResponse struct {
	client, seq uint64
	fingerprint Fingerprint
	kind        responseKind
	// outcome is final, so it is Applied or NotApplied. Only an executed request can be Applied.
	outcome Outcome
	// index and term identify the log entry that decided the request.
	index, term uint64
	// bytes is the command's encoded response. If kind is tooLarge, the field instead encodes the
	// limit that was exceeded. It is empty for a cancelled request.
	bytes []byte
	// dropped reports that the bytes of an executed request were discarded, because the client has
	// received them. See [Progress.Received].
	dropped bool
}

func (s *storedResponse) key() responseKey { return responseKey{s.client, s.seq} }

// size returns the response's quota usage.
func (s *storedResponse) size() uint64 { return ResponseOverhead + uint64(len(s.bytes)) }

// replay returns the decision for a request that has the sequence number of this response.
func (s *storedResponse) replay(fingerprint Fingerprint) Decision {
	if fingerprint != s.fingerprint {
		return Decision{Code: Reused, Outcome: Unknown, Index: s.index, Term: s.term}
	}
	return s.replayed()
}

// replayed returns the decision for a retry of the request that created the response.
func (s *storedResponse) replayed() Decision {
	decision := s.decision()
	decision.Replayed = true
	return decision
}

// decision converts the stored response to a Decision.
func (s *storedResponse) decision() Decision {
	decision := Decision{Outcome: s.outcome, Bytes: s.bytes, Index: s.index, Term: s.term}
	switch {
	case s.dropped:
		decision.Code = AnswerGone
	case s.kind == cancelled:
		decision.Code = Cancelled
	case s.kind == tooLarge:
		decision.Code = AnswerTooLarge
		decision.Limit = canon.NewReader(s.bytes).Uint()
		decision.Bytes = nil
	default:
		decision.Code = Done
	}
	return decision
}

// Append appends the canonical encoding of the stored response.
func (s *storedResponse) Append(b []byte) []byte {
	b = canon.AppendUint(b, s.client)
	b = canon.AppendUint(b, s.seq)
	b = append(b, s.fingerprint[:]...)
	b = append(b, byte(s.kind), byte(s.outcome))
	b = canon.AppendUint(b, s.index)
	b = canon.AppendUint(b, s.term)
	b = canon.AppendBool(b, s.dropped)
	return canon.AppendBytes(b, s.bytes)
}

// decodeResponse reverses [storedResponse.Append]. The reader records any error.
func decodeResponse(in *canon.Reader) *storedResponse {
	response := &storedResponse{}
	response.client = in.Uint()
	response.seq = in.Uint()
	copy(response.fingerprint[:], in.Fixed(len(response.fingerprint)))
	response.kind = responseKind(in.Byte())
	response.outcome = Outcome(in.Byte())
	response.index = in.Uint()
	response.term = in.Uint()
	response.dropped = in.Bool()
	response.bytes = bytes.Clone(in.Bytes(uint64(in.Len())))
	if in.Err() == nil && !response.valid() {
		in.Fail(errors.New("stored response has an invalid kind or outcome"))
	}
	return response
}

// valid reports whether the kind, outcome and bytes fields are consistent.
func (s *storedResponse) valid() bool {
	switch s.kind {
	case executed:
		isFinal := s.outcome == Applied || s.outcome == NotApplied
		bytesRemainAfterDrop := s.dropped && len(s.bytes) > 0
		return isFinal && !bytesRemainAfterDrop
	case cancelled:
		return s.outcome == NotApplied && !s.dropped && len(s.bytes) == 0
	case tooLarge:
		return s.outcome == NotApplied && !s.dropped && encodesOneNumber(s.bytes)
	}
	return false
}

func encodesOneNumber(encoded []byte) bool {
	in := canon.NewReader(encoded)
	in.Uint()
	return in.Done() == nil
}
