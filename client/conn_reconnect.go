package client

import (
	"time"
)

// run is the connection manager goroutine. It keeps a session open while the client needs one.
func (c *Client) run() {
	for c.waitToReconnect() && c.awaitDemand() {
		s, err := c.connect(c.ctx)
		if err != nil {
			c.recordConnError(err)
			continue
		}
		for s != nil {
			s = c.serve(s)
		}
	}
}

// awaitDemand blocks until a connection is needed. It returns false if the client is closed.
func (c *Client) awaitDemand() bool {
	for c.ctx.Err() == nil {
		c.mu.Lock()
		needed := c.engine.needsConnection()
		idle := time.Until(c.engine.idleUntil())
		c.mu.Unlock()
		var keepalive <-chan time.Time
		if idle > 0 {
			keepalive = time.After(idle)
		} else if needed {
			return true
		}
		select {
		case <-c.connNeeded:
		case <-keepalive:
		case <-c.ctx.Done():
		}
	}
	return false
}

// idleUntil returns the time of the next keepalive if the client has lost its connection and has no
// other use for one. Otherwise it returns the zero time. An owner of locks or ephemeral keys is
// never idle, because it must learn of a restore at once.
func (e *engine) idleUntil() time.Time {
	hasCalls := e.open+e.resends.Len()+e.retries.Len() > 0
	busy := hasCalls || e.closing || e.verifyCluster
	disconnected := e.connErr != nil
	needsOnlyKeepalives := e.id != nil && !e.id.ended && !e.id.resumed && e.id.lifetime == nil
	if busy || !disconnected || !needsOnlyKeepalives {
		return time.Time{}
	}
	return e.renewalDue()
}

// waitToReconnect sleeps before the next connection attempt. The first attempts are immediate, and
// the delay then grows for as long as no request makes progress. It returns false if the client is
// closed.
func (c *Client) waitToReconnect() bool {
	if d := c.nextReconnectDelay(); d > 0 {
		c.sleep(c.ctx, d)
	}
	return c.ctx.Err() == nil
}

// immediateAttempts is the number of consecutive connection attempts that are made without backoff.
// It is high enough to follow a stale leader hint and then a correct one.
const immediateAttempts = 3

func (c *Client) nextReconnectDelay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	earlier := c.engine.reconnects
	c.engine.reconnects++
	if earlier < immediateAttempts {
		return 0
	}
	return c.config.timing.reconnect.Delay(earlier - immediateAttempts)
}

// recordConnError records why a round of connection attempts failed.
func (c *Client) recordConnError(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.engine.connErr = err
	c.config.Log.Debug("no connection", "err", err)
}

// serve uses a session until it fails or is retired. If the session was forwarded and the leader
// has become reachable, it returns a session to the leader.
func (c *Client) serve(s *session) *session {
	if !c.install(s) {
		s.discard()
		return nil
	}
	c.config.Log.Debug("connected", "endpoint", s.stream.addr, "node", s.stream.node)
	s.start()
	next := c.monitorSession(s)
	c.mu.Lock()
	c.session = nil
	c.mu.Unlock()
	s.reportToPool()
	s.drain(c.config.timing.drain)
	return next
}

// install makes s the current session. It returns false if the client's identity has changed since
// the handshake.
func (c *Client) install(s *session) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if id, _ := c.engine.hello(); id != s.stream.identity {
		return false
	}
	c.session = s
	c.engine.install(s.stream, s.welcome.GetIncarnation())
	if c.config.authenticatesConnections() {
		s.stream.dial = s.conn.round
	}
	c.engine.startForwarding(s.stream, s.welcome.GetLeader())
	return true
}

// monitorSession blocks until the session ends or is retired. It closes the session if the node
// becomes unresponsive. It returns the session that replaces s, if it has found one.
func (c *Client) monitorSession(s *session) *session {
	interval := c.config.timing.check
	if c.config.TTL > 0 {
		interval = min(interval, max(c.config.TTL/20, minPatience/10))
	}
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var direct leaderSearch
	defer direct.stop()
	standby := newStandbyDialer()
	for {
		select {
		case <-s.done:
			return nil
		case <-s.stream.retiredCh:
			return nil
		case found := <-direct.result:
			next := direct.finish(s, found)
			if next != nil {
				return next
			}
		case now := <-ticker.C:
			if s.checkUnresponsive(now) {
				c.config.Log.Debug("node is unresponsive; reconnecting", "endpoint", s.stream.addr, "node", s.stream.node)
				s.cancel()
				<-s.done
				return nil
			}
			s.retireIfTooSlow(now)
			direct.startIfDue(s, now)
			standby.dialIfDue(c, now)
		}
	}
}
