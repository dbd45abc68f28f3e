package node

import (
	"context"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/secure"
)

// plainCheck is how often a node looks whether the cluster has come to refuse plain text.
const plainCheck = time.Second

// requiresTLS tells whether the cluster refuses plain text, as far as this node knows.
func (n *Node) requiresTLS() bool {
	k := n.replica.Load()
	return k != nil && k.View().Settings()[fsm.RequireTLS] == 1
}

// exposed tells whether other machines can reach this node in plain text.
func (n *Node) exposed() bool {
	c := &n.config
	here := !slices.ContainsFunc([]string{c.ListenClient, c.ListenRaft, c.ListenHTTP}, func(a string) bool { return !isLoopback(a) })
	return !here && !n.keys.RefusesPlain()
}

// watchPlain warns when other machines can reach this node in plain text, and closes the connections with other nodes that are in it once it is
// refused. New ones are refused where they begin.
func (r *running) watchPlain(ctx context.Context) {
	tick := time.NewTicker(plainCheck)
	defer tick.Stop()
	for warned, required := false, false; ; {
		if !warned && r.exposed() && r.service.Describe().GetReady() { // before that, it may not know the setting yet
			warned = true
			r.log.Warn("other machines can connect in plain text: whoever is in this network can read and change everything; see --tls-cert and the setting require_tls")
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if now := r.requiresTLS(); now != required {
			required = now
			if required && r.config.TLS == (secure.Files{}) {
				r.log.Error("nobody can reach this node: the cluster refuses plain text (require_tls), and it has no certificate; start it with --tls-cert, --tls-key and --tls-ca")
			}
			r.layer.Recheck()
		}
	}
}
