package engine

import (
	"slices"
	"time"
)

// A client with TLS keeps an unused standby connection to each of its other nodes. Otherwise a new
// leader would have to compute the handshakes of all clients at once. In the fleet benchmark, a
// client that only writes costs each follower about 60 KiB of live and 95 KiB of resident memory,
// and the leader about 90 KiB and 140 to 170 KiB.

// standbyAddrs returns the addresses at which a client keeps a connection.
func standbyAddrs(config *Config, e *endpoints) []string {
	if config.TLS == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(e.configured), e.mayBeLoadBalancer)
}

// standbyDialer restores the standby connections for as long as one session lasts. Only the
// connection manager goroutine uses it.
type standbyDialer struct {
	due time.Time
	// incomplete counts the consecutive checks that found a connection missing.
	incomplete int
}

func newStandbyDialer() *standbyDialer {
	return &standbyDialer{due: time.Now().Add(standbyDelay.Delay(0))}
}

func (s *standbyDialer) dialIfDue(d *Driver, now time.Time) {
	if now.Before(s.due) || d.isInCrowd(now) {
		return
	}
	missing := d.sessionConns.dialMissingStandbys(d.dialRound())
	if missing {
		s.incomplete++
	} else {
		s.incomplete = 0
	}
	s.due = now.Add(standbyDelay.Delay(s.incomplete - 1))
}

// dialMissingStandbys reports whether any standby address had no connection. It does not wait.
func (p *connPool) dialMissingStandbys(round uint64) (missing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addr := range p.standby {
		if p.closed || len(p.availableLocked(addr)) > 0 {
			continue
		}
		missing = true
		conn, err := p.dialLocked(addr, round)
		if err != nil {
			continue // A session's attempt would report the error.
		}
		conn.streams = 0 // Unlike acquire, this function does not use the connection.
		conn.Connect()
	}
	return missing
}
