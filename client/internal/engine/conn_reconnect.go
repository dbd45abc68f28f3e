package engine

import (
	"time"
)

// run is the connection manager goroutine. It keeps a session open while the client needs one.
func (d *Driver) run() {
	for d.waitToReconnect() && d.awaitDemand() {
		s, err := d.connect(d.ctx)
		if err != nil {
			d.recordConnError(err)
			continue
		}
		for s != nil {
			s = d.serve(s)
		}
	}
}

// awaitDemand blocks until a connection is needed. It returns false if the client is closed.
func (d *Driver) awaitDemand() bool {
	for d.ctx.Err() == nil {
		d.mu.Lock()
		needed := d.engine.needsConnection()
		idle := time.Until(d.engine.idleUntil())
		d.mu.Unlock()
		var keepalive <-chan time.Time
		if idle > 0 {
			keepalive = time.After(idle)
		} else if needed {
			return true
		}
		select {
		case <-d.connNeeded:
		case <-keepalive:
		case <-d.ctx.Done():
		}
	}
	return false
}

// idleUntil returns the time of the next keepalive if the client has lost its connection and has no
// other use for one. Otherwise it returns the zero time. An owner of locks or ephemeral keys is
// never idle, because it must learn of a restore at once.
func (e *engine) idleUntil() time.Time {
	hasCalls := e.open+e.writeRetries.Len()+e.otherRetries.Len() > 0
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
func (d *Driver) waitToReconnect() bool {
	if delay := d.nextReconnectDelay(); delay > 0 {
		d.Sleep(d.ctx, delay)
	}
	return d.ctx.Err() == nil
}

// immediateAttempts is the number of consecutive connection attempts that are made without backoff.
// It is high enough to follow a stale leader hint and then a correct one.
const immediateAttempts = 3

func (d *Driver) nextReconnectDelay() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	earlier := d.engine.reconnects
	d.engine.reconnects++
	if earlier < immediateAttempts {
		return 0
	}
	return d.config.timing.reconnect.Delay(earlier - immediateAttempts)
}

// recordConnError records why a round of connection attempts failed.
func (d *Driver) recordConnError(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.connErr = err
	d.config.Log.Debug("no connection", "err", describeConnError(err.Error())+d.engine.routeSuffix())
}

// serve uses a session until it fails or is retired. If the session was forwarded and the leader
// has become reachable, it returns a session to the leader.
func (d *Driver) serve(s *session) *session {
	if !d.install(s) {
		s.discard()
		return nil
	}
	d.config.Log.Debug("connected", "endpoint", s.stream.addr, "node", s.stream.node)
	s.start()
	next := d.monitorSession(s)
	d.mu.Lock()
	d.session = nil
	d.mu.Unlock()
	d.reportToPool(s)
	s.drain(d.config.timing.drain)
	return next
}

// install makes s the current session. It returns false if the client's identity has changed since
// the handshake.
func (d *Driver) install(s *session) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if id, _ := d.engine.hello(); id != s.stream.identity {
		return false
	}
	d.session = s
	d.engine.install(s.stream, s.welcome.GetIncarnation())
	if d.config.authenticatesConnections() {
		s.stream.dial = s.conn.round
	}
	d.engine.startForwarding(s.stream, s.welcome.GetLeader())
	return true
}

// monitorSession blocks until the session ends or is retired. It closes the session if the node
// becomes unresponsive. It returns the session that replaces s, if it has found one.
func (d *Driver) monitorSession(s *session) *session {
	interval := d.config.timing.check
	if d.config.TTL > 0 {
		interval = min(interval, max(d.config.TTL/20, minPatience/10))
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
			if d.checkUnresponsive(s, now) {
				d.config.Log.Debug("node is unresponsive; reconnecting", "endpoint", s.stream.addr, "node", s.stream.node)
				s.cancel()
				<-s.done
				return nil
			}
			d.retireIfTooSlow(s.stream, now)
			direct.startIfDue(s, now)
			standby.dialIfDue(d, now)
		}
	}
}
