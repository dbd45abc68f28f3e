package replica

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// skewCheckInterval is how often a node compares its wall clock with the voters' clocks.
	skewCheckInterval = 2 * time.Second
	// skewTimeout is the timeout for querying the voters' clocks.
	skewTimeout = 500 * time.Millisecond
	// skewElectionDelay is how long a node with a skewed clock waits without a leader before it
	// runs for election, measured in heartbeat timeouts. After that delay, a leader with a wrong
	// clock is better than no leader, because the other nodes may be down or missing entries.
	skewElectionDelay = 10
	// resignTimeout is the timeout for a leadership transfer that is caused by clock skew.
	resignTimeout = 3 * time.Second
)

// ClockMonitor compares this node's wall clock with the voters' clocks.
type ClockMonitor struct {
	self             raft.ServerID
	now              func() time.Time
	remotes          Remotes
	genesisMaxSkew   uint64 // in milliseconds
	heartbeatTimeout time.Duration
	log              *slog.Logger
	raft             *raft.Raft
	view             func() *fsm.State
	members          func() raft.Configuration
	bestVoter        func(clocks) (raft.Server, bool)
	handOver         func(context.Context) error

	ahead   atomic.Int64                 // nanoseconds ahead of the reference clock, normally the leader's
	alarm   atomic.Bool                  // the skew exceeds max_clock_skew_ms
	reading atomic.Pointer[clockReading] // nil until the first comparison
}

// Clocks returns the monitor of the voters' wall clocks.
func (r *Replica) Clocks() *ClockMonitor { return r.clocks }

// clocks holds the wall clock offsets of the voters that responded.
type clocks struct {
	ahead   map[raft.ServerID]time.Duration // offset from this node's clock
	voters  int
	maxSkew time.Duration // allowed difference between two clocks
}

// agreeing returns the number of voters whose clocks are within maxSkew of the given voter's clock.
// The count includes the given voter.
func (c clocks) agreeing(id raft.ServerID) (n int) {
	offset, known := c.ahead[id]
	for _, ahead := range c.ahead {
		if known && (offset-ahead).Abs() <= c.maxSkew {
			n++
		}
	}
	return n
}

// compareClocks queries the wall clocks of all voters.
func (m *ClockMonitor) compareClocks(ctx context.Context) clocks {
	ctx, cancel := context.WithTimeout(ctx, skewTimeout)
	defer cancel()
	ahead, voters := queryVoters(m.members(), func(s raft.Server) (time.Duration, bool) {
		if s.ID == m.self {
			return 0, true
		}
		sent := m.now()
		wall, err := m.remotes.Clock(ctx, string(s.ID))
		return minClockOffset(wall, sent, m.now()), err == nil
	})
	return clocks{ahead, voters, m.maxSkew()}
}

// Disputed queries the voters' clocks, and reports whether at least half of those that respond
// differ from this node's by more than max_clock_skew_ms. The alarm would lag behind a jump.
func (m *ClockMonitor) Disputed(ctx context.Context) bool {
	c, differing := m.compareClocks(ctx), 0
	for _, ahead := range c.ahead {
		if ahead.Abs() > c.maxSkew {
			differing++
		}
	}
	return differing > 0 && 2*differing >= len(c.ahead)
}

// maxSkew returns the max_clock_skew_ms setting. Before the genesis entry, it returns the value
// that this node would propose.
func (m *ClockMonitor) maxSkew() time.Duration {
	ms := cmp.Or(m.view().Settings()[fsm.MaxClockSkew], m.genesisMaxSkew)
	return time.Duration(ms) * time.Millisecond
}

// minClockOffset returns the smallest possible offset between a remote clock and the local clock.
// The wall argument is the remote clock's reading. The sent and received arguments are the local
// times just before and after that reading. The offset is negative if the remote clock is behind.
func minClockOffset(wall, sent, received time.Time) time.Duration {
	return max(wall.Sub(received), min(wall.Sub(sent), 0))
}

// run periodically compares this node's clock with the leader's until ctx is done.
func (m *ClockMonitor) run(ctx context.Context) { every(ctx, skewCheckInterval, m.checkClock) }

// checkClock raises or clears the clock skew alarm. A leader whose clock is skewed transfers
// leadership.
func (m *ClockMonitor) checkClock(ctx context.Context) {
	c, _ := m.readClocks(ctx)
	_, leader := m.raft.LeaderWithID()
	reference := m.reference(c, leader)
	behind, known := c.ahead[reference]
	if !known {
		return // keep the previous result
	}
	skewed := behind.Abs() > c.maxSkew
	m.ahead.Store(int64(-behind))
	if was := m.alarm.Swap(skewed); skewed && !was {
		m.log.Error("ALARM: clock skew exceeds max_clock_skew_ms", "ahead", -behind, "of", reference, "allowed", c.maxSkew)
	} else if was && !skewed {
		m.log.Info("clock skew is back within the limit", "ahead", -behind, "of", reference)
	}
	if skewed && leader == m.self {
		m.resign(ctx)
	}
}

// resign transfers leadership because of clock skew. If the transfer fails, the next clock check
// retries it.
func (m *ClockMonitor) resign(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, resignTimeout)
	defer cancel()
	if err := m.handOver(ctx); err != nil {
		m.log.Warn("could not transfer leadership after detecting clock skew", "error", err)
	}
}

// reference returns the voter whose clock this node compares its own clock with. That voter is
// normally the leader. The leader uses another voter as its reference if a majority of the clocks
// agree with that voter's clock and not with the leader's.
func (m *ClockMonitor) reference(c clocks, leader raft.ServerID) raft.ServerID {
	if leader != m.self || c.agreeing(leader) > c.voters/2 {
		return leader
	}
	if best, ok := m.bestVoter(c); ok && c.agreeing(best.ID) > c.voters/2 {
		return best.ID
	}
	return leader
}

// mayCampaign reports whether this node may run for election. It is safe to call while m.raft is
// nil, because the alarm is never set before Raft starts.
func (m *ClockMonitor) mayCampaign() bool {
	return !m.alarm.Load() || time.Since(m.raft.LastContact()) > skewElectionDelay*m.heartbeatTimeout
}

// campaignGate is a transport that sends pre-vote requests only when the node may run for election.
// A leadership transfer skips pre-vote and is therefore not blocked.
//
// A longer heartbeat timeout would also delay the node's candidacy, but it would keep the node from
// voting too, because the node would consider the dead leader alive for that long.
type campaignGate struct {
	raftguard.Inner
	mayCampaign func() bool
}

// RequestPreVote implements raft.WithPreVote. If the node may not run for election, it reports the
// vote as denied without sending the request.
func (c *campaignGate) RequestPreVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if !c.mayCampaign() {
		resp.Term = req.Term
		return nil
	}
	return c.Inner.RequestPreVote(id, target, req, resp)
}

// Clock returns this node's wall clock time and, for each member, the highest committed index that
// the member is known to have on disk. The leader polls both values periodically.
func (r *Replica) Clock() (wall time.Time, confirmed []*kvoncev1.PeerConfirmed) {
	return r.config.Now(), r.config.Confirmed.List(r.Members().Servers)
}
