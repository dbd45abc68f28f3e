package fsm

import (
	"bytes"
	"fmt"
)

// The key of a PutNext consists of its prefix, the revision, and the operation's position in its
// branch. Operations of one transaction share a revision, so only their positions order them.
const (
	nextKeyFormat = "%s%020d-%05d"
	// NextKeySuffixBytes is the number of bytes that PutNext adds to its prefix.
	NextKeySuffixBytes = 26
	// prefixSeparator must end a prefix. The keys of "log/1" and "log/10" would otherwise interleave.
	prefixSeparator = '/'
)

// detailPrefix is a value of [Response.Detail] that accompanies InvalidCommand. It means that the
// prefix of a PutNext is not valid.
const detailPrefix = "prefix"

// IsValidPrefix reports whether PutNext accepts a prefix.
func IsValidPrefix(prefix []byte) bool { return bytes.HasSuffix(prefix, []byte{prefixSeparator}) }

// NextKeyRange returns the range of all keys that have a valid prefix.
func NextKeyRange(prefix []byte) (start, end []byte) {
	name := bytes.TrimSuffix(prefix, []byte{prefixSeparator})
	return prefix, append(bytes.Clone(name), prefixSeparator+1)
}

// putNext fails unless the new key is the last one with its prefix. A reader that resumes after a
// later key would otherwise never see the new one.
func (s *State) putNext(op *Op, position int, out *OpResult) *Response {
	if !IsValidPrefix(op.Key) {
		return failed(InvalidCommand, 0, detailPrefix)
	}
	revision := s.keys.revision + 1 // that of the pending changes
	key := fmt.Appendf(nil, nextKeyFormat, op.Key, revision, position)
	if failure := s.checkKey(key); failure != nil {
		return failure
	}
	_, end := NextKeyRange(op.Key)
	if later, found := s.firstLiveKey(string(key), string(end)); found {
		failure := &Response{Failure: LaterKeyExists, Key: []byte(later)}
		if s.Level() < laterKeyLevel {
			failure.Detail = "key"
		}
		return failure
	}
	out.Keys = []KeyValue{{Key: key}}
	return s.put(op, string(key), &record{}, out)
}

// firstLiveKey returns the first unexpired key in [start, end), including the pending changes.
func (s *State) firstLiveKey(start, end string) (key string, found bool) {
	for r := range s.keys.ascending(start, end) {
		if !r.expired(s.time) {
			return r.key, true
		}
	}
	return "", false
}

// CreatedKey returns the key that a PutNext created, or nil for the result of another operation.
// The encoding of results is frozen, so the key is stored as the only one of Keys. It has version 0,
// unlike any key that was read.
func (o *OpResult) CreatedKey() []byte {
	if o.Page || len(o.Keys) != 1 || o.Keys[0].Version != 0 {
		return nil
	}
	return o.Keys[0].Key
}

// dropCreatedKeys removes the keys of PutNext operations from results whose effects were undone.
// The next write may get the same keys.
func dropCreatedKeys(results []OpResult) {
	for i := range results {
		if results[i].CreatedKey() != nil {
			results[i].Keys = nil
		}
	}
}
