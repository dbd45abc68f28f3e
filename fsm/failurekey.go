package fsm

import "github.com/kvonce/kvonce/internal/state/canon"

const (
	// failureKeyMarker is the first byte of a failure that has a key. No Failure has this value.
	failureKeyMarker = 0xfd
	// maxFailureKey is the maximum of the setting MaxKeyBytes. Only a key that is too long for every
	// cluster exceeds it.
	maxFailureKey = 64 * kib
)

// withKey adds a key to a failure that has none, and returns the failure. It removes a key that does
// not fit, because the caller would then learn only that the response is too large.
func (s *State) withKey(failure *Response, key []byte) *Response {
	if s.Level() < ledgerLevel {
		return failure
	}
	if failure.Key == nil {
		failure.Key = key
	}
	if len(failure.Key) > maxFailureKey || !s.fitsResponseLimit(failure) {
		failure.Key = nil
	}
	return failure
}

// appendFailureKey appends nothing for an empty key, which preserves the encoding of earlier
// feature levels.
func appendFailureKey(b, key []byte) []byte {
	if len(key) == 0 {
		return b
	}
	return canon.AppendBytes(append(b, failureKeyMarker), key)
}

// decodeFailureKey reads the key that follows failureKeyMarker.
func decodeFailureKey(r *canon.Reader) []byte {
	key := r.Bytes(maxFailureKey)
	if len(key) == 0 {
		r.Fail(canon.ErrNotCanonical)
	}
	return key
}
