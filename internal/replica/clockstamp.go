package replica

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// The state keeps the highest wall time of any entry, the clock mark. One entry from a clock that
// is ahead would raise the mark until an operator resets it, and would inflate the counters of a
// restored cluster permanently. A leader therefore stamps its entries with the time of a quorum's
// clocks if its own clock disagrees with them.

// clockStep is how far the wall clock may move relative to the monotonic clock before a comparison
// with the other voters is outdated.
const clockStep = time.Second

// errClocksDisagree means that no time is confirmed by the clocks of a quorum.
var errClocksDisagree = errors.New("no quorum of voters responded with clocks that agree within max_clock_skew_ms; " +
	"start the voters that are down and synchronize their clocks")

// clockReading is the result of comparing this node's wall clock with the voters' clocks.
type clockReading struct {
	own time.Time // this node's wall time before the comparison
	at  time.Time // the monotonic time at that moment
	// confirmed reports whether a quorum's clocks agreed. If so, adding the correction to this
	// node's wall time gives their time. The correction is 0 if this node is one of them.
	confirmed  bool
	correction time.Duration
	ledTerm    uint64 // the term in which this node was leading, or 0
}

// current reports whether the wall clock, which now shows the given time, has run without a step
// since the reading.
func (c *clockReading) current(own time.Time) bool {
	return c != nil && (own.Round(0).Sub(c.own)-time.Since(c.at)).Abs() <= clockStep
}

// quorumOffset returns the offset of the nearest clock with which a quorum agrees, if there is one.
func (c clocks) quorumOffset() (nearest time.Duration, ok bool) {
	for id, offset := range c.ahead {
		if c.agreeing(id) > c.voters/2 && (!ok || offset.Abs() < nearest.Abs()) {
			nearest, ok = offset, true
		}
	}
	return nearest, ok
}

// readClocks compares the voters' clocks and stores the reading. It keeps an earlier confirmed
// reading instead of an unconfirmed one, so that a node remembers its error while a voter is down.
func (m *ClockMonitor) readClocks(ctx context.Context) (clocks, *clockReading) {
	next := &clockReading{own: m.now().Round(0), at: time.Now()}
	if m.raft.State() == raft.Leader {
		next.ledTerm = m.raft.CurrentTerm()
	}
	c := m.compareClocks(ctx)
	next.correction, next.confirmed = c.quorumOffset()
	if last := m.reading.Load(); next.confirmed || !last.current(m.now()) || !last.confirmed {
		m.reading.Store(next)
	}
	return c, next
}

// entryWall returns the wall time for a log entry, in Unix milliseconds. It queries the voters
// first, for at most skewTimeout, if the clock has stepped or if a new leader's clock is
// unconfirmed. If no quorum agrees, it has only this node's clock to go by.
func (m *ClockMonitor) entryWall(ctx context.Context) uint64 {
	own, reading := m.now(), m.reading.Load()
	if !reading.current(own) || (!reading.confirmed && reading.ledTerm != m.raft.CurrentTerm()) {
		if _, reading = m.readClocks(ctx); !reading.current(m.now()) { // it has stepped again
			_, reading = m.readClocks(ctx)
		}
		own = reading.own
	}
	return uint64(own.Add(reading.correction).UnixMilli())
}

// ConfirmedTime queries the voters and returns a recent time on which a quorum's clocks agree. It
// returns errClocksDisagree if there is none.
func (m *ClockMonitor) ConfirmedTime(ctx context.Context) (time.Time, error) {
	_, fresh := m.readClocks(ctx)
	if !fresh.confirmed || !fresh.current(m.now()) {
		return time.Time{}, errClocksDisagree
	}
	return fresh.own.Add(fresh.correction), nil
}

// MarkAhead returns how far the clock mark is ahead of a quorum's clocks, if that exceeds
// max_clock_skew_ms. Otherwise, or if no quorum has confirmed a time, it returns 0.
func (m *ClockMonitor) MarkAhead() time.Duration {
	mark, own, last := time.UnixMilli(int64(m.view().Wall())), m.now(), m.reading.Load()
	if !last.current(own) || !last.confirmed {
		return 0
	}
	if ahead := mark.Sub(own.Add(last.correction)); ahead > m.maxSkew() {
		return ahead
	}
	return 0
}
