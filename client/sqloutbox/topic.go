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
	// firstChainRows is the length of chains while the topic's latency is unknown.
	firstChainRows = 10
)

// topic is what a relay has recently seen of one topic.
type topic struct {
	running       map[bool]int // by whether they are retries
	busySince     time.Time
	latency       time.Duration
	confirmedAt   time.Time
	failingSince  time.Time // the first failure after the last confirmed or parked event
	lastFailed    bool      // also if the event was parked
	probedAt      time.Time
	favorite      *row // the most promising retry since the last probe
	favoritesTurn bool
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

// rowsPerTurn keeps a chain from loading bodies that it has no time to send.
func (t *topic) rowsPerTurn() int {
	if t.confirmedAt.IsZero() {
		return firstChainRows
	}
	return int(turnTime/max(t.latency, time.Millisecond)) + 1
}

// admits keeps half of the slots from topics that may never confirm, and a tenth from those that
// may hang for only some events. Retries and first attempts can each try one event regardless, so
// that neither waits for the other. The planned events are this topic's of that kind that are about
// to start, and the used slots include all planned events.
func (t *topic) admits(c *chain, planned, usedSlots, slots int) bool {
	return t.isHealthy() || t.running[c.isRetry()]+planned == 0 || c.page.hidesOthers ||
		2*usedSlots < slots || 10*usedSlots < 9*slots && t.isTrusted()
}

// takeRetry reports whether a retry may start. It paces them during an outage, because each failure
// rewrites its row. Events that always fail look like an outage too, and must not delay the others
// for long. A first retry is therefore exempt, and every second probe is for the favorite.
func (t *topic) takeRetry(r *row) bool {
	if r.failures <= 1 || !t.hasOutage() {
		return true
	}
	if f := t.favorite; f == nil || r.failures < f.failures || r.failures == f.failures && r.id > f.id {
		t.favorite = &row{id: r.id, failures: r.failures}
	}
	wait := probeInterval
	if t.favoritesTurn && r.id != t.favorite.id {
		wait = 2 * slowProbeInterval // The favorite may be gone.
	} else if t.running[true] > 0 {
		wait = slowProbeInterval
	}
	if time.Since(t.probedAt) < wait {
		return false
	}
	t.probedAt, t.favorite, t.favoritesTurn = time.Now(), nil, !t.favoritesTurn
	return true
}

func (t *topic) start(c *chain) {
	if t.isIdle() {
		t.busySince = time.Now()
	}
	t.running[c.isRetry()]++
}

func (t *topic) finish(c *chain, r *row) {
	t.running[c.isRetry()]--
	if r.err == nil {
		t.confirmedAt, t.latency = time.Now(), time.Since(c.startedAt)/time.Duration(c.next+1)
	}
	t.failingSince, t.lastFailed = r.startOfFailures(t.failingSince), r.err != nil
}

func (t *topic) isUnused() bool {
	isFailing := !t.failingSince.IsZero() &&
		min(time.Since(t.failingSince), time.Since(t.probedAt)) < forgetFailingAfter
	return t.isIdle() && !t.isTrusted() && !isFailing
}
