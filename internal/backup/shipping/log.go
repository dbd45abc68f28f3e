package shipping

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	// pollInterval is how often a node looks for new entries and for a change of leadership.
	pollInterval = 100 * time.Millisecond
	// uploadInterval is the minimum time between two uploads, unless there is a backlog. Together
	// with the store's latency, it is the window of writes that can be lost.
	uploadInterval = time.Second
	// followerDelay is how long a follower leaves an upload to the leader.
	followerDelay = 10 * time.Second
	// leaderGrace is how long a node still ships after losing leadership. No other leader may
	// follow.
	leaderGrace = 2 * time.Second
	// gapPatience is how long a new leader waits for its predecessor to ship the entries that it
	// lacks. Later entries could not be restored before those anyway.
	gapPatience = leaderGrace + uploadInterval
	// segmentBytes and segmentEntries end a segment, which bounds the memory of an upload.
	segmentBytes   = 8 << 20
	segmentEntries = 1 << 16
	// requestTimeout is the time for a request, plus its size at minUploadRate bytes per second. It
	// doubles after each failure, up to maxTimeoutDoublings times, in case the store is only slow.
	requestTimeout      = 3 * time.Second
	maxTimeoutDoublings = 4
	minUploadRate       = 512 << 10
	// flushTimeout limits the last upload of a node that is stopping.
	flushTimeout = 2 * time.Second
)

var retryDelay = backoff.New(250*time.Millisecond, 5*time.Second)

// logShipper uploads log segments. The leader does so promptly. A follower only learns how far the
// store reaches, and uploads if nothing else does: the leader may lack the flag or a network path,
// or use another location.
type logShipper struct {
	*Shipper
	replica *replica.Replica
	history *history.History
	backlog backlog

	ledSince, led    time.Time // when this node last became, and last was, the leader
	ledTerm          uint64
	listed, uploaded time.Time // when the last listing and the last upload began
	// resumed is false if backlog.shipped may be outdated, such as after an upload that timed out.
	resumed   bool
	retries   int    // failed attempts since the last progress
	failedAt  uint64 // backlog.shipped at the last failure
	retryAt   time.Time
	suspended bool // by a conflict
	refill    bool // a conflict has ended, so even entries without a write are due
	started   time.Time
}

func newLogShipper(s *Shipper, r *replica.Replica, h *history.History) *logShipper {
	return &logShipper{Shipper: s, replica: r, history: h, started: time.Now(), backlog: backlog{replica: r, now: s.config.Now}}
}

func (l *logShipper) run(ctx context.Context) {
	for ok := true; ok; ok = sleep(ctx, pollInterval) {
		l.backlog.scan()
		l.publish()
		if !l.mayShip() || time.Now().Before(l.retryAt) {
			continue
		}
		if err := l.step(ctx); ctx.Err() == nil {
			l.record(err)
		}
	}
	l.flush(context.WithoutCancel(ctx))
}

// mayShip reports whether the store holds only this history. After a conflict, the shipper starts
// over, because it may have counted the other history's segments as shipped.
func (l *logShipper) mayShip() bool {
	k := l.knowledge()
	if l.suspended && k.verified {
		l.backlog.setShipped(0)
		l.resumed, l.retryAt, l.refill = false, time.Time{}, true
	}
	l.suspended = k.conflict != nil
	return k.verified
}

// leaderShips reports whether the leader last said that it writes to this node's location.
func (l *logShipper) leaderShips() bool {
	m := l.members.find(l.replica.Leader().GetNodeId())
	return !m.known || (m.ships() && m.backup.GetLocation() == l.config.Store.String() && m.backup.GetError() == "")
}

// leads reports whether this node is the leader, or just was.
func (l *logShipper) leads() bool {
	if l.replica.Leads() == nil {
		l.led = time.Now()
		if term := l.replica.Leader().GetTerm(); term != l.ledTerm {
			l.ledSince, l.ledTerm, l.resumed = l.led, term, false
		}
	}
	return time.Since(l.led) < leaderGrace
}

// step does what is due, if anything.
func (l *logShipper) step(ctx context.Context) error {
	if !l.leads() {
		return l.follow(ctx)
	}
	if !l.resumed {
		if err := l.resume(ctx); err != nil {
			return err
		}
	}
	if (!l.backlog.dueFor(0) && !l.refill) || time.Since(l.uploaded) < uploadInterval {
		return nil
	}
	if l.leavesGap() && time.Since(l.ledSince) < gapPatience {
		l.uploaded, l.resumed = time.Now(), false
		return nil
	}
	return l.uploadBacklog(ctx)
}

// leavesGap reports whether the store's chain needs entries that this node does not have.
func (l *logShipper) leavesGap() bool {
	c := l.knowledge().chain
	return c.hasBase() && firstOnDisk(l.replica) > max(l.backlog.shipped, c.base.Index)+1
}

func (l *logShipper) follow(ctx context.Context) error {
	overdue := l.backlog.dueFor(followerDelay)
	if l.resumed && (!overdue || time.Since(l.listed) < followerDelay) {
		return nil
	}
	// After a start or an outage, the leader gets its turn first.
	before, waited := l.backlog.shipped, l.resumed
	if err := l.resume(ctx); err != nil || !waited || l.backlog.shipped != before {
		return err
	}
	return l.uploadBacklog(ctx)
}

// flush ships all applied entries, so that the backup of a stopped cluster is complete.
func (l *logShipper) flush(ctx context.Context) {
	if l.backlog.shipped >= l.replica.View().Index() {
		return
	}
	if !l.mayShip() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	err := l.resume(ctx)
	if err == nil {
		err = l.uploadBacklog(ctx)
	}
	if err != nil && !errors.Is(err, errBehindStore) {
		l.config.Log.Warn("stopping without shipping the end of the log", "shipped", l.backlog.shipped, "error", err)
	}
}

// record notes the result of a step, and schedules the retry of a failed one.
func (l *logShipper) record(err error) {
	switch {
	case err != nil:
		l.resumed, l.retryAt, l.failedAt = false, time.Now().Add(retryDelay.Delay(l.retries)), l.backlog.shipped
		l.retries++
	case l.backlog.shipped == l.failedAt && l.backlog.dueFor(0):
		return // a listing that succeeds does not show that uploads work again
	default:
		l.retries = 0
	}
	if errors.Is(err, errBehindStore) || errors.As(err, new(*conflictError)) {
		err = nil
	} else if err != nil {
		l.failed("cannot ship the log to the continuous backup; will retry", err)
	}
	l.update(func(k *knowledge) { k.logErr = err })
}

func (l *logShipper) publish() {
	// Shipped entries stay until a survey has compared them with the store.
	c := l.knowledge().chain
	l.replica.HoldLogFrom(min(l.backlog.shipped, max(c.base.Index, c.log.last.Last)))
	follows := !l.leads() && l.leaderShips()
	l.update(func(k *knowledge) {
		k.shipped, k.unshippedSince, k.lagAsOf = l.backlog.shipped, l.backlog.firstWrite, time.Time{}
		// Until the first listing ends, the whole log only seems to be unshipped.
		if l.listed.IsZero() && k.failures == 0 && !k.unshippedSince.IsZero() && k.unshippedSince.Before(l.started) {
			k.unshippedSince = l.started
		}
		if follows && k.verified && k.logErr == nil {
			k.lagAsOf = l.listed
		}
	})
}

// timeout returns the time for a request that uploads the given number of bytes.
func (l *logShipper) timeout(bytes int) time.Duration {
	return requestTimeout<<min(l.retries, maxTimeoutDoublings) + time.Duration(bytes/minUploadRate)*time.Second
}

// uploadBacklog ships the entries that are applied now.
func (l *logShipper) uploadBacklog(ctx context.Context) error {
	l.uploaded = time.Now()
	view := l.replica.View()
	last, end := view.Index(), history.Checkpoint{Revision: view.Revision(), Digest: view.Digest()}
	for {
		first := max(l.backlog.shipped+1, firstOnDisk(l.replica))
		if first > last {
			l.refill = false
			l.leaveToBase(last)
			return nil
		}
		entries, bytes, err := l.readSegment(first, last)
		if err != nil {
			return err
		}
		checkpoint := &end
		if entries[len(entries)-1].Index != last {
			checkpoint = nil
		}
		if err := l.upload(ctx, entries, bytes, checkpoint); err != nil {
			return err
		}
	}
}

// leaveToBase handles unshipped entries up to last that are no longer on disk. No segment follows
// them, so a survey alone would not find the gap.
func (l *logShipper) leaveToBase(last uint64) {
	switch k := l.knowledge(); {
	case last <= l.backlog.shipped:
	case last <= k.chain.log.reach:
		l.backlog.setShipped(last)
	case last > k.unshippable:
		l.update(func(k *knowledge) { k.unshippable = last })
		l.requestSurvey()
	}
}

// readSegment reads entries up to last, which must be a command, or until they fill a segment.
func (l *logShipper) readSegment(first, last uint64) (entries []raft.Log, bytes int, err error) {
	for index := first; index <= last; index++ {
		e, err := l.replica.Committed(index)
		if err != nil {
			return nil, 0, fmt.Errorf("read log entry %d: %w", index, err)
		}
		entries, bytes = append(entries, e), bytes+len(e.Data)
		if e.Type == raft.LogCommand && (bytes >= segmentBytes || len(entries) >= segmentEntries) {
			break
		}
	}
	return entries, bytes, nil
}

func (l *logShipper) upload(ctx context.Context, entries []raft.Log, bytes int, end *history.Checkpoint) error {
	ctx, stall := withStallTimer(ctx, l.timeout(bytes))
	defer stall.Close()
	if c := l.knowledge().conflict; c != nil {
		return c
	}
	if err := l.noteMixedKeys(ctx, l.history, entries[len(entries)-1].Index); err != nil {
		return err
	}
	segment, err := l.history.PutSegment(ctx, entries, end)
	if err != nil {
		return err
	}
	if segment.First > l.backlog.shipped+1 {
		l.requestSurvey()
	}
	l.backlog.setShipped(segment.Last)
	l.update(func(k *knowledge) { k.uploaded, k.lastUploaded = k.uploaded+uint64(segment.Size), segment.Last })
	l.publish()
	return nil
}
