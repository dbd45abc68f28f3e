package client

import "github.com/kvonce/kvonce/client/consume"

// leaseKind says whether a handler runs under a lease, and who sees that lease. If a consumer's options
// select several kinds, the last one in this list applies.
type leaseKind uint8

const (
	// hiddenLease is the default. The lease only keeps duplicates from running the handler, which does
	// not see it. It is always renewed, even after it has expired, until another worker takes over.
	hiddenLease leaseKind = iota
	// noLease runs the handler before the cluster is contacted, and so also for a duplicate.
	noLease
	// visibleLease gives the handler its grant, and a context that ends with the lease.
	visibleLease
	// externalLease is a visible lease for work with side effects. A failure may have had such an
	// effect, so it is retried only within the idempotency window.
	externalLease
)

// mode is how a consumer handles its messages. It does not change once the consumer is created.
type mode struct {
	kind leaseKind
	// leaseMs is the duration of a visible lease, or 0 for the cluster's default. windowMs is the
	// idempotency window of an external one.
	leaseMs, windowMs uint64
	// extends makes Handle renew a visible lease. Run always does.
	extends bool
}

func (m *mode) choose(kind leaseKind) { m.kind = max(m.kind, kind) }

func (m mode) showsLease() bool { return m.kind == visibleLease || m.kind == externalLease }

func (m mode) isExternal() bool { return m.kind == externalLease }

// leaseTerms describes one request for a grant. The grant keeps them for its later calls.
type leaseTerms struct {
	leaseMs, windowMs uint64 // as in mode
	// hidden marks a grant that no handler sees. It stays active after its lease has expired, so that
	// renewals resume after an outage.
	hidden bool
	// renews extends the lease while a handler runs. Such a lease grows while the cluster is slow.
	renews bool
	// alone declares that no other handler is active, so that the cluster can attribute a crash to
	// this message.
	alone bool
	// sequenceUnset keeps a message that may lack its sequence from becoming stale permanently.
	sequenceUnset bool
	// takesTurns reports that the calls for an entity do not overlap; see entityTurns.
	takesTurns bool
}

// termsFor returns the terms of the grant for a handler. A consumer without a lease needs one only to
// record a failure, or while an operator holds the message.
func (m mode) termsFor(inRun bool) leaseTerms {
	if m.showsLease() {
		return leaseTerms{leaseMs: m.leaseMs, windowMs: m.windowMs, renews: m.extends || inRun}
	}
	return leaseTerms{hidden: true, renews: true, takesTurns: m.kind == hiddenLease}
}

// attemptStart is what is known about a message before an attempt.
type attemptStart struct {
	held      bool // an operator has paused the consumer or stopped the message
	hasResult bool // an earlier attempt has a result that the cluster could not accept yet
	tracked   bool // Run must count the message's crashes
}

// needsGrant reports whether an attempt starts by requesting a grant.
func (m mode) needsGrant(s attemptStart) bool {
	switch {
	case m.showsLease():
		return true
	case s.held: // The rejection of the grant keeps the handler from starting.
		return true
	case s.hasResult:
		return false
	}
	return m.kind == hiddenLease || s.tracked
}

// grantEnding is how a grant ends after a failure.
type grantEnding uint8

const (
	// endUnsent tells the cluster that the attempt had no side effect.
	endUnsent grantEnding = iota
	// endInWindow lets another attempt repeat the side effect with the same idempotency key.
	endInWindow
	// endUncertain leaves the message to an operator.
	endUncertain
)

// endingAfter returns how to end the grant of an attempt that has failed.
func (m mode) endingAfter(f *attemptFailure, inRun bool) grantEnding {
	if !m.isExternal() || consume.IsNotSent(f.err) {
		return endUnsent
	}
	if m.windowMs == 0 || consume.HandlerGaveUp(f.err) {
		return endUncertain
	}
	blocked := f.inCommit && !f.counts() // by a quota, a permission or the feature level, for example
	if inRun || f.interrupted || f.lostRace || f.excused || blocked {
		return endInWindow
	}
	return endUncertain
}
