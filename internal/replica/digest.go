package replica

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

const (
	// digestCheckInterval is how often the leader compares digests, if the state has changed.
	digestCheckInterval = 5 * time.Second
	// digestCheckTimeout is the timeout for querying all voters.
	digestCheckTimeout = time.Second
	// digestCheckRetry is the delay before repeating the query to a voter that has not reported its
	// digest.
	digestCheckRetry = 20 * time.Millisecond
	// retainedDigests is the number of recent entries for which a node keeps the state digest.
	retainedDigests = 4096
)

// digests is a ring buffer of the state digest after each recent entry.
type digests struct {
	mu         sync.Mutex
	ring       [retainedDigests]struct{ index, sum uint64 }
	lastChange uint64 // index of the last entry that holds anything other than digest reports
}

func (d *digests) add(index, sum uint64, reported bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ring[index%retainedDigests] = struct{ index, sum uint64 }{index, sum}
	if !reported {
		d.lastChange = index
	}
}

// clear discards all digests. It is called when a snapshot replaces the state.
func (d *digests) clear() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.ring[:])
}

// at returns the digest after the entry at index, if it is still retained.
func (d *digests) at(index uint64) (sum uint64, known bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.ring[index%retainedDigests]
	return e.sum, e.index == index && index != 0
}

// changed returns the index of the last entry that holds anything other than digest reports.
func (d *digests) changed() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lastChange
}

// digestChecker runs on the leader and compares the state digests of the voters.
type digestChecker struct {
	self          raft.ServerID
	configuration func() raft.Configuration
	machine       *machine
	remotes       Remotes
	log           *slog.Logger
	lastReported  uint64    // index of the last entry for which a quorum agreed on the digest
	lastQuery     time.Time // when the voters were last queried
	alarms        atomic.Uint64
	// completed is the time at which a quorum last agreed on a digest, or nil if that has not
	// happened yet.
	completed atomic.Pointer[time.Time]
	// mismatch is true if the last comparison found no quorum for any digest. Followers get this
	// value from the leader.
	mismatch atomic.Bool
	// cleared is true if an operator has cleared the alarm. It is reset when a quorum agrees again.
	cleared atomic.Bool
}

// alarm reports whether there is a digest mismatch that an operator has not yet cleared.
func (a *digestChecker) alarm() bool { return a.mismatch.Load() && !a.cleared.Load() }

// clear clears the alarm and reports whether it was active.
func (a *digestChecker) clear() bool {
	active := a.alarm()
	if active {
		a.cleared.Store(true)
	}
	return active
}

// setMismatch records the result of the leader's last comparison.
func (a *digestChecker) setMismatch(alarm bool) {
	a.mismatch.Store(alarm)
	if !alarm {
		a.cleared.Store(false)
	}
}

// recordAgreement records that a quorum has the same state at index.
func (a *digestChecker) recordAgreement(index uint64) {
	a.lastReported = index
	a.completed.Store(new(time.Now()))
	a.setMismatch(false)
}

// errAlarm blocks snapshot transfers during a digest alarm, because this node's state might be the
// corrupt one.
var errAlarm = errors.New("state digests differ and no majority agrees; " +
	"snapshot transfers are blocked until an operator runs kvnode admin clear-alarm")

// mayInstall is called before a snapshot is sent to another node. It returns errAlarm while the
// alarm is active.
func (a *digestChecker) mayInstall() error {
	faultpoint.Hit(faultpoint.BeforeInstall)
	if a.alarm() {
		return errAlarm
	}
	return nil
}

// report returns the digest that a quorum of voters reports for the last change, if the state has
// changed since the previous report. If a quorum responds but does not agree, there is no way to
// know which state is correct, so report raises the alarm and returns false.
func (a *digestChecker) report(ctx context.Context) (c fsm.DigestReport, ok bool) {
	index := a.machine.digests.changed()
	if index == 0 || index == a.lastReported || time.Since(a.lastQuery) < digestCheckInterval {
		return c, false
	}
	a.lastQuery = time.Now()
	reports, voters := a.collectDigests(ctx, index)
	if sum, agreed := quorumDigest(reports, voters); agreed {
		a.recordAgreement(index)
		return fsm.DigestReport{Index: index, Sum: sum, Scheme: fsm.DigestScheme}, true
	}
	if len(reports) > voters/2 {
		a.alarms.Add(1)
		a.mismatch.Store(true)
		a.log.Error("ALARM: the voters' state digests differ and no majority agrees", "index", index, "digests", reports)
	}
	return c, false
}

// collectDigests returns the voters' digests at index, including this node's, and the number of
// voters. Followers apply an entry later than the leader, so it retries until a quorum agrees or
// all voters have reported.
func (a *digestChecker) collectDigests(ctx context.Context, index uint64) (reports map[raft.ServerID]uint64, voters int) {
	ctx, cancel := context.WithTimeout(ctx, digestCheckTimeout)
	defer cancel()
	members := a.configuration()
	for _, s := range members.Servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	var mu sync.Mutex
	received := map[raft.ServerID]uint64{}
	// Reaching agreement cancels only the retries. The first request to each voter must still
	// complete, because it delivers the alarm status.
	agreed, agree := context.WithCancel(ctx)
	defer agree()
	return queryVoters(members, func(s raft.Server) (uint64, bool) {
		sum, known := a.awaitDigest(ctx, agreed.Done(), s, index)
		mu.Lock()
		defer mu.Unlock()
		if known {
			received[s.ID] = sum
		}
		if _, ok := quorumDigest(received, voters); ok {
			agree()
		}
		return sum, known
	})
}

// awaitDigest polls one voter until the voter reports its digest or the stop channel is closed.
func (a *digestChecker) awaitDigest(ctx context.Context, stop <-chan struct{}, s raft.Server, index uint64) (uint64, bool) {
	for {
		if sum, known := a.digestOf(ctx, s, index); known {
			return sum, true
		}
		select {
		case <-time.After(digestCheckRetry):
		case <-stop:
			return 0, false
		}
	}
}

// quorumDigest returns the digest that a majority of the voters has reported, if there is one.
func quorumDigest(reports map[raft.ServerID]uint64, voters int) (uint64, bool) {
	counts := map[uint64]int{}
	for _, sum := range reports {
		if counts[sum]++; counts[sum] > voters/2 {
			return sum, true
		}
	}
	return 0, false
}

// queryVoters calls query for all voters concurrently. It returns the successful responses and the
// number of voters.
func queryVoters[T any](c raft.Configuration, query func(raft.Server) (T, bool)) (responses map[raft.ServerID]T, voters int) {
	responses = map[raft.ServerID]T{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, s := range c.Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		wg.Go(func() {
			if response, ok := query(s); ok {
				mu.Lock()
				defer mu.Unlock()
				responses[s.ID] = response
			}
		})
	}
	wg.Wait()
	return responses, voters
}

func (a *digestChecker) digestOf(ctx context.Context, s raft.Server, index uint64) (uint64, bool) {
	if s.ID == a.self {
		return a.machine.digests.at(index)
	}
	return a.remotes.Digest(ctx, string(s.ID), index, a.mismatch.Load())
}

// Digest returns the state digest after the entry at index, if that digest is still retained. The
// leader calls this method, and sets the alarm argument if its last comparison found a mismatch.
// Followers need the alarm because the next leader must not send snapshots either.
func (r *Replica) Digest(index uint64, alarm bool) (sum uint64, known bool) {
	r.digestCheck.setMismatch(alarm)
	return r.machine.digests.at(index)
}

// LastDigestComparison returns the time at which this node, as leader, last found that a quorum had
// the same digest. It returns the zero time if that has never happened. Digests are compared only
// after the state has changed.
func (r *Replica) LastDigestComparison() time.Time {
	if at := r.digestCheck.completed.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// ClearAlarm suppresses the digest alarm until a quorum agrees again, and reports whether the alarm
// was active.
func (r *Replica) ClearAlarm() (wasActive bool) { return r.digestCheck.clear() }
