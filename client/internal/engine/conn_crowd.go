package engine

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// When a fleet starts, the nodes queue its handshakes, and each client ends up in the queue of every
// node. A new client that has waited therefore takes the first node that can serve it, and withdraws
// from the other queues. The nodes then share the handshakes, instead of each computing all of them.
// Until the others have had time to start too, the client is patient: it does not move to the leader,
// dials no standby, and waits out an election where it is. A fleet that searched for the leader would
// keep the nodes too busy to elect one.

// detectCrowd reports whether s would be the client's first session, and a node has kept the client
// waiting for a handshake. If so, the client becomes patient.
func (d *Driver) detectCrowd(s *session) bool {
	if !d.isNew() || !d.sessionConns.hasQueued(s.conn) {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.crowdEnds = time.Now().Add(crowdDuration.Delay(0))
	return true
}

// isInCrowd reports whether the client has recently started in a crowd. An owner of locks or
// ephemeral keys is excluded, because it could lose them while it waits.
func (e *engine) isInCrowd(now time.Time) bool {
	return now.Before(e.crowdEnds) && !e.isOwner()
}

// isOwner reports whether the client's registration has locks or ephemeral keys.
func (e *engine) isOwner() bool { return e.id != nil && e.id.lifetime != nil }

func (d *Driver) isInCrowd(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.isInCrowd(now)
}

// leaderlessLimit returns how long the client stays with a node that has no leader.
func (e *engine) leaderlessLimit(now time.Time) time.Duration {
	if e.isInCrowd(now) {
		return crowdPatience
	}
	return e.config.timing.leaderless
}

// retryDelays returns the delays between the attempts of a rejected request.
func (e *engine) retryDelays(now time.Time) backoff.Policy {
	if e.isInCrowd(now) {
		return crowdRetries
	}
	return e.config.timing.rejected
}

// isNew reports whether the client has never had a session.
func (d *Driver) isNew() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.engine.hasConnected
}

// hasQueued reports whether a handshake has taken long, either on a connection that has just become
// usable or on one that is still being set up.
func (p *connPool) hasQueued(usable *pooledConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.conns, func(conn *pooledConn) bool {
		relevant := conn == usable || conn.settingUp()
		return relevant && conn.accepted.Load() && time.Since(conn.dialed) >= crowdedHandshake
	})
}

// withdrawHandshakes closes the unused connections that are still being set up. A node drops their
// handshakes from its queue without computing them.
func (p *connPool) withdrawHandshakes() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		if conn.streams == 0 && conn.settingUp() {
			conn.retireLocked()
		}
	}
}
