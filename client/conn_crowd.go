package client

import (
	"slices"
	"time"
)

// When a fleet starts, the nodes queue its handshakes, and each client ends up in the queue of every
// node. A new client that has waited therefore takes the first node that can serve it, and withdraws
// from the other queues. The nodes then share the handshakes, instead of each computing all of them.
// The client moves to the leader later, at about the time when it dials its standby connections.

// crowdedHandshake is the duration from which a handshake is assumed to have waited in a queue.
const crowdedHandshake = time.Second

// startsInCrowd reports whether s would be the client's first session, and a node has kept the
// client waiting for a handshake.
func (c *Client) startsInCrowd(s *session) bool {
	return c.isNew() && c.sessionConns.hasQueued(s.conn)
}

// isNew reports whether the client has never had a session.
func (c *Client) isNew() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.engine.hasConnected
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

// stayWithFollower makes a session that is not installed yet use forwarding, and postpones the
// search for the leader.
func (s *session) stayWithFollower() {
	s.stream.forwarding = true
	s.leaderSearchDue = time.Now().Add(standbyDelay.Delay(0))
}
