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
	encoded := binary.BigEndian.AppendUint64(nil, *term)
	encoded = append(encoded, v...)
	return s.StableStore.Set([]byte(keyVote), encoded)
}

// GetUint64 implements raft.StableStore. For a missing key it returns the inner store's "not found"
// error unchanged, because Raft matches on that text.
func (s *VoteStore) GetUint64(key []byte) (uint64, error) {
	if string(key) == keyVoteTerm {
		if last, found, err := s.lastVote(); found || err != nil {
			return last.term, err
		}
	}
	return s.StableStore.GetUint64(key)
}

// Get implements raft.StableStore.
func (s *VoteStore) Get(key []byte) ([]byte, error) {
	if string(key) == keyVoteCandidate {
		if last, found, err := s.lastVote(); found || err != nil {
			return last.candidate, err
		}
	}
	return s.StableStore.Get(key)
}

// storedVote is the value of keyVote: the term in 8 bytes, followed by the candidate.
type storedVote struct {
	term      uint64
	candidate []byte
}

// lastVote reads the vote that a VoteStore has written, if there is one.
func (s *VoteStore) lastVote() (vote storedVote, found bool, err error) {
	encoded, err := s.StableStore.Get([]byte(keyVote))
	switch {
	case isNotFound(err):
		return storedVote{}, false, nil
	case err != nil:
		return storedVote{}, false, err
	case len(encoded) == 0: // the in-memory store returns an empty value for a missing key
		return storedVote{}, false, nil
	case len(encoded) < 8:
		return storedVote{}, false, errors.New("the stored vote is corrupt")
	}
	return storedVote{term: binary.BigEndian.Uint64(encoded), candidate: encoded[8:]}, true, nil
}
