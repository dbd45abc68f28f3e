package fsm

import (
	"encoding/binary"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// The revisions, fencing tokens and client IDs of a restored cluster must exceed those of every
// earlier cluster, including clusters created after the backup was taken. Only wall time can order
// those clusters. Members restore independently and must agree, so they use the timestamp of the
// first log entry: before that entry is applied, the counters jump to its wall time in
// microseconds.
//
// This scheme makes two assumptions. First, the clock error is smaller than the interval between
// two restores. Second, a counter advances by less than 1,000,000 for each second that remains when
// the clock error is subtracted from that interval.
const (
	// maxJump is the largest timestamp that a counter jumps to, and corresponds to the year 2223.
	// It leaves 10^15 values below 2^53, which is the limit for exact integers in JavaScript and in
	// many JSON parsers.
	maxJump = 8_000_000_000_000_000
	// fallbackJump is the minimum jump when the clock is clearly wrong.
	fallbackJump = 1_000_000_000_000
)

// JumpPending reports whether the state was restored and has not applied an entry since then. The
// next entry raises the revision, the fencing token and the client ID above those of earlier
// clusters.
func (s *State) JumpPending() bool { return s.jumpPending }

func (s *State) jump() {
	s.keys.revision = s.jumped(s.keys.revision)
	s.clients.SetLastID(s.jumped(s.clients.LastID()))
	s.inbox.SetFence(s.jumped(s.inbox.Fence()))
	s.jumpPending = false
}

// jumped returns the value from which a counter continues after a restore. If the clock is
// unusable, the result still exceeds the counter of the source cluster, by an offset that differs
// between two restores of the same backup.
func (s *State) jumped(counter uint64) uint64 {
	const microsPerMilli = 1000
	wallMicros := s.entryWall * microsPerMilli
	clockUsable := s.entryWall <= maxJump/microsPerMilli && wallMicros > counter
	if clockUsable {
		return wallMicros
	}
	offset := binary.BigEndian.Uint64(s.clusterID[:]) % (fallbackJump / 2)
	return counter + fallbackJump + offset
}

// phaseRestored marks a restored state whose counter jump is pending. It is a third value of the
// byte that otherwise encodes State.initialized as 0 or 1.
const phaseRestored = 2

func (s *State) appendPhase(b []byte) []byte {
	if s.jumpPending {
		return append(b, phaseRestored)
	}
	return canon.AppendBool(b, s.initialized)
}

func (s *State) loadPhase(r *canon.Reader) {
	phase := r.Byte()
	if phase > phaseRestored {
		r.Fail(canon.ErrNotCanonical)
	}
	s.initialized = phase != 0
	s.jumpPending = phase == phaseRestored
}
