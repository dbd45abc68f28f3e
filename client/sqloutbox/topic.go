package sqloutbox

import "time"

const (
	healthyFor    = time.Second      // after a confirmation
	probeAfter    = 10 * time.Second // of only failures
	probeInterval = 5 * time.Second
	// forgetFailingAfter is long, because failing relays take turns at the lease.
	forgetFailingAfter = time.Hour
)

// topic is what a relay has recently seen of one topic.
type topic struct {
	running      int
	confirmedAt  time.Time
	failingSince time.Time // the first failure after the last confirmed or parked event
	retriedAt    time.Time
}

func (t *topic) isHealthy() bool { return time.Since(t.confirmedAt) < healthyFor }

// admits keeps half of the slots from topics that may never confirm. The planned events are those of
// this topic that are about to start, and the used slots include all planned events.
func (t *topic) admits(planned, usedSlots, slots int) bool {
	return t.isHealthy() || t.running+planned == 0 || 2*usedSlots < slots
}

// allowsRetry paces the retries during an outage, because each failure rewrites its row.
func (t *topic) allowsRetry() bool {
	return t.failingSince.IsZero() || time.Since(t.failingSince) < probeAfter || time.Since(t.retriedAt) >= probeInterval
}

func (t *topic) finish(r *row) {
	t.running--
	if r.err == nil {
		t.confirmedAt = time.Now()
	}
	t.failingSince = r.failingSince(t.failingSince)
}

func (t *topic) isUnused() bool {
	isFailing := !t.failingSince.IsZero() &&
		min(time.Since(t.failingSince), time.Since(t.retriedAt)) < forgetFailingAfter
	return t.running == 0 && !t.isHealthy() && !isFailing
}
