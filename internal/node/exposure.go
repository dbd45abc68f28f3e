package node

import (
	"context"
	"slices"
	"time"
)

// networked tells whether the node listens where other machines can reach it.
func (c *Config) networked() bool {
	return slices.ContainsFunc([]string{c.ListenClient, c.ListenRaft, c.ListenHTTP}, func(a string) bool { return !isLoopback(a) })
}

// exposed tells whether other machines can reach this node in plain text.
func (n *Node) exposed() bool { return n.config.networked() && !n.keys.RefusesPlain() }

// watchExposure warns when other machines can reach this node in plain text or without rights: at the start, and whenever it is so again.
func (r *running) watchExposure(ctx context.Context) {
	if !r.config.networked() {
		return
	}
	tick := time.NewTicker(plainCheck)
	defer tick.Stop()
	for plain, open := false, false; ; {
		wasPlain, wasOpen := plain, open
		plain, open = r.exposed(), r.service.OpenToAll()
		if plain && !wasPlain {
			r.log.Warn("other machines can connect in plain text: whoever is in this network can read and change everything; see --tls-cert and --require-tls")
		}
		if open && !wasOpen {
			r.log.Warn("other machines can connect and rights aren't enabled: whoever reaches this node may do everything; see 'kvclient auth enable'")
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}
