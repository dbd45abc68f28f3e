package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/protection"
)

// securityCheckInterval is how often a node looks for changes to the TLS and authentication policy.
const securityCheckInterval = time.Second

// loadProtection reads the authentication and TLS policy that was in effect when this node last
// ran.
func (n *Node) loadProtection() error {
	err := n.protection.Load()
	if errors.Is(err, protection.ErrCorrupt) {
		return replica.Unrecoverable("%w; delete it so that it is rebuilt from the log, and block untrusted clients until the node is ready", err)
	}
	return err
}

// saveProtection persists the authentication and TLS policy in state s, for use at the next
// startup. Errors are only logged, so that a full disk does not stop the node.
func (n *Node) saveProtection(s *fsm.State) {
	if err := n.protection.Note(protection.Of(s)); err != nil {
		n.log.Error("cannot persist a change to authentication or require_tls; "+
			"after a crash, this node enforces the previous policy until it catches up", "error", err)
	}
}

// requiresTLS reports whether this node rejects plaintext connections.
func (n *Node) requiresTLS() bool { return n.config.RequireTLS || n.protection.Policy().RequireTLS }

// enforceTLS calls recheck when require_tls changes, to close existing plaintext peer connections.
func (n *Node) enforceTLS(ctx context.Context, recheck func()) {
	required := false
	for tick := time.Tick(securityCheckInterval); nextTick(ctx, tick); {
		n.service.RequireTLS(ctx)
		if now := n.requiresTLS(); now != required {
			required = now
			if required && !n.config.hasTLS() {
				n.log.Error("this node is unreachable: the cluster requires TLS (require_tls), but the node has no certificate; " +
					"restart it with --tls-cert, --tls-key and --tls-ca")
			}
			recheck()
		}
	}
}

// networked reports whether the node listens on any non-loopback address.
func (c *Config) networked() bool {
	return slices.ContainsFunc([]string{c.ListenClient, c.ListenRaft, c.ListenHTTP}, func(a string) bool { return !isLoopback(a) })
}

// exposed reports whether other hosts can connect to this node in plaintext.
func (n *Node) exposed() bool { return n.config.networked() && !n.keys.RefusesPlain() }

// watchExposure warns whenever the node becomes reachable without TLS or without authentication.
func (n *Node) watchExposure(ctx context.Context) {
	if !n.config.networked() {
		return
	}
	tick := time.Tick(securityCheckInterval)
	for plain, open := false, false; ; {
		wasPlain, wasOpen := plain, open
		plain, open = n.exposed(), n.service.OpenToAll()
		if plain && !wasPlain {
			n.log.Warn("other hosts can connect in plaintext, so anyone on the network can read and change all data; " +
				"set --tls-cert and --require-tls")
		}
		if open && !wasOpen {
			n.log.Warn("authentication is disabled, so any host that can connect has full access; run 'kvclient auth enable'")
		}
		if !nextTick(ctx, tick) {
			return
		}
	}
}
