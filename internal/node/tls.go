package node

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/internal/secure"
)

// plainCheck is how often a node looks whether the cluster has come to refuse plain text.
const plainCheck = time.Second

// requiresTLS tells whether this node refuses plain text.
func (n *Node) requiresTLS() bool { return n.config.RequireTLS || n.protection.Policy().RequireTLS }

// watchPlain closes the connections with other nodes that are in plain text once it is refused. New ones are refused where they begin.
func (r *running) watchPlain(ctx context.Context) {
	tick := time.NewTicker(plainCheck)
	defer tick.Stop()
	for required := false; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		r.service.RequireTLS(ctx)
		if now := r.requiresTLS(); now != required {
			required = now
			if required && r.config.TLS == (secure.Files{}) {
				r.log.Error("nobody can reach this node: the cluster refuses plain text (require_tls), and it has no certificate; start it with --tls-cert, --tls-key and --tls-ca")
			}
			r.layer.Recheck()
		}
	}
}
