package raftguard

import (
	"encoding/binary"
	"errors"
	"sync"

	"github.com/hashicorp/raft"
)

// Keys in the stable store. The first three are Raft's own; VoteStore stores a vote's term and
// candidate together under keyVote.
const (
	keyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
	keyVote          = "kvonce.LastVote"
)

// VoteStore writes the term and the candidate of a vote atomically, as one value (hashicorp/raft
// #661). Raft writes the term first, so VoteStore buffers it until the candidate arrives. A crash
// between the two calls leaves the previous vote intact.
type VoteStore struct {
	raft.StableStore

	mu   sync.Mutex
	term *uint64 // term of the vote being written; nil between votes
}

// errNoTerm means that a candidate was stored without a preceding term, which Raft never does.
var errNoTerm = errors.New("vote without a term")

// NewVoteStore wraps a stable store. Votes written without VoteStore remain readable.
func NewVoteStore(inner raft.StableStore) *VoteStore { return &VoteStore{StableStore: inner} }

// SetUint64 implements raft.StableStore.
func (s *VoteStore) SetUint64(key []byte, v uint64) error {
	if string(key) != keyVoteTerm {
		return s.StableStore.SetUint64(key, v)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.term = &v
	return nil
}

// Set implements raft.StableStore.
func (s *VoteStore) Set(key, v []byte) error {
	if string(key) != keyVoteCandidate {
		return s.StableStore.Set(key, v)
	}
	s.mu.Lock()
	term := s.term
	s.term = nil
	s.mu.Unlock()
	if term == nil {
		return errNoTerm
	}
	return s.StableStore.Set([]byte(keyVote), append(binary.BigEndian.AppendUint64(nil, *term), v...))
}

// GetUint64 implements raft.StableStore. For a missing key it returns the inner store's "not found"
// error unchanged, because Raft matches on that text.
func (s *VoteStore) GetUint64(key []byte) (uint64, error) {
	if string(key) == keyVoteTerm {
		if v, ok, err := s.vote(); ok || err != nil {
			return binary.BigEndian.Uint64(v), err
		}
	}
	return s.StableStore.GetUint64(key)
}

// Get implements raft.StableStore.
func (s *VoteStore) Get(key []byte) ([]byte, error) {
	if string(key) == keyVoteCandidate {
		if v, ok, err := s.vote(); ok || err != nil {
			return v[8:], err
		}
	}
	return s.StableStore.Get(key)
}

// vote reads the stored term and candidate as one value; ok is false if no vote is stored. v always
// has at least 8 bytes. Stores have no sentinel error for a missing key, so this method matches the
// error text "not found", as Raft does.
func (s *VoteStore) vote() (v []byte, ok bool, err error) {
	none := make([]byte, 8)
	v, err = s.StableStore.Get([]byte(keyVote))
	switch {
	case err != nil && err.Error() == "not found", err == nil && len(v) == 0:
		return none, false, nil
	case err != nil:
		return none, false, err
	case len(v) < 8:
		return none, false, errors.New("the stored vote is corrupt")
	}
	return v, true, nil
}
