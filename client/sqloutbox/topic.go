package sqloutbox

import "time"

const (
	healthyFor    = time.Second            // after a confirmation
	undecidedFor  = 500 * time.Millisecond // after an idle topic starts an attempt
	trustedFor    = time.Minute            // after a confirmation, unless an outage follows
	probeAfter    = 10 * time.Second       // of only failures
	probeInterval = time.Second
	// slowProbeInterval applies while a retry is running, so that hanging probes hold few slots.
	slowProbeInterval = 5 * time.Second
	// forgetFailingAfter is long, because failing relays take turns at the lease.
	forgetFailingAfter = time.Hour
	// firstBatchRows is the length of batches while the topic's latency is unknown.
	firstBatchRows = 10
)

// topic is what a relay has recently seen of one topic.
type topic struct {
	running           map[bool]int // by whether they are retries
	busySince         time.Time
	latency           time.Duration
	confirmedAt       time.Time
	failingSince      time.Time // the first failure after the last confirmed or parked event
	lastFailed        bool      // also if the event was parked
	probedAt          time.Time
	priorityRetry     *row // the most promising retry since the last probe
	priorityProbeNext bool
}

func (t *topic) isHealthy() bool { return time.Since(t.confirmedAt) < healthyFor }

func (t *topic) isTrusted() bool { return time.Since(t.confirmedAt) < trustedFor && !t.hasOutage() }

func (t *topic) hasOutage() bool {
	return !t.failingSince.IsZero() && time.Since(t.failingSince) >= probeAfter
}

func (t *topic) isIdle() bool { return t.running[true]+t.running[false] == 0 }

// isUndecided is true while a topic that is not failing has had no time to confirm an event.
func (t *topic) isUndecided() bool {
	return !t.lastFailed && (t.isIdle() || time.Since(t.busySince) < undecidedFor)
}

// rowsPerSlice keeps a batch from loading bodies that it has no time to send.
func (t *topic) rowsPerSlice() int {
	if t.confirmedAt.IsZero() {
		return firstBatchRows
	}
	return int(timeSlice/max(t.latency, time.Millisecond)) + 1
}

// admits keeps half of the slots from topics that may never confirm, and a tenth from those that
// may hang for only some events. Retries and first attempts can each try one event regardless, so
// that neither waits for the other. The planned events are this topic's of that kind that are about
// to start, and the used slots include all planned events.
func (t *topic) admits(b *batch, planned, usedSlots, slots int) bool {
	return t.isHealthy() || t.running[b.isRetry()]+planned == 0 || b.page.hidesOthers ||
		2*usedSlots < slots || (10*usedSlots < 9*slots && t.isTrusted())
}

// takeRetry reports whether a retry may start. It paces them during an outage, because each failure
// rewrites its row. Events that always fail look like an outage too, and must not delay the others
// for long. A first retry is therefore exempt, and every second probe goes to the priority retry.
func (t *topic) takeRetry(r *row) bool {
	if r.failures <= 1 || !t.hasOutage() {
		return true
	}
	if f := t.priorityRetry; f == nil || r.failures < f.failures || (r.failures == f.failures && r.id > f.id) {
		t.priorityRetry = &row{id: r.id, failures: r.failures}
	}
	wait := probeInterval
	if t.priorityProbeNext && r.id != t.priorityRetry.id {
		wait = 2 * slowProbeInterval // The priority retry may no longer exist.
	} else if t.running[true] > 0 {
		wait = slowProbeInterval
	}
	if time.Since(t.probedAt) < wait {
		return false
	}
	t.probedAt, t.priorityRetry, t.priorityProbeNext = time.Now(), nil, !t.priorityProbeNext
	return true
}

func (t *topic) start(b *batch) {
	if t.isIdle() {
		t.busySince = time.Now()
	}
	t.running[b.isRetry()]++
}

func (t *topic) finish(b *batch, r *row) {
	t.running[b.isRetry()]--
	if r.err == nil {
		t.confirmedAt, t.latency = time.Now(), time.Since(b.startedAt)/time.Duration(b.next+1)
	}
	t.failingSince, t.lastFailed = r.startOfFailures(t.failingSince), r.err != nil
}

func (t *topic) isUnused() bool {
	isFailing := !t.failingSince.IsZero() &&
		min(time.Since(t.failingSince), time.Since(t.probedAt)) < forgetFailingAfter
	return t.isIdle() && !t.isTrusted() && !isFailing
}
