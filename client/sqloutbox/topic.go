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
	running      map[bool]int // by whether they are retries
	confirmedAt  time.Time
	failingSince time.Time // the first failure after the last confirmed or parked event
	retriedAt    time.Time
}

func (t *topic) isHealthy() bool { return time.Since(t.confirmedAt) < healthyFor }

// admits keeps half of the slots from topics that may never confirm. Retries and first attempts can
// each try one event regardless, so that neither waits for the other. The planned events are this
// topic's of that kind that are about to start, and the used slots include all planned events.
func (t *topic) admits(retry bool, planned, usedSlots, slots int) bool {
	return t.isHealthy() || t.running[retry]+planned == 0 || 2*usedSlots < slots
}

// allowsRetry paces the retries during an outage, because each failure rewrites its row. A first
// retry is exempt, or it would wait behind all of the topic's events that always fail.
func (t *topic) allowsRetry(r *row) bool {
	return r.failures <= 1 || t.failingSince.IsZero() || time.Since(t.failingSince) < probeAfter ||
		time.Since(t.retriedAt) >= probeInterval
}

func (t *topic) finish(retry bool, r *row) {
	t.running[retry]--
	if r.err == nil {
		t.confirmedAt = time.Now()
	}
	t.failingSince = r.startOfFailures(t.failingSince)
}

func (t *topic) isUnused() bool {
	isFailing := !t.failingSince.IsZero() &&
		min(time.Since(t.failingSince), time.Since(t.retriedAt)) < forgetFailingAfter
	return t.running[true]+t.running[false] == 0 && !t.isHealthy() && !isFailing
}
