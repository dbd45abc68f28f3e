package node

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/secure"
)

// plainCheck is how often a node looks whether the cluster has come to refuse plain text.
const plainCheck = time.Second

// requiresTLS tells whether this node refuses plain text.
func (n *Node) requiresTLS() bool {
	k := n.replica.Load()
	switch {
	case n.config.RequireTLS:
		return true
	case k == nil:
		return n.tlsAt.Load() > 0
	}
	return n.clusterRequiresTLS(k.View())
}

// clusterRequiresTLS goes by a state, unless this node has known a later one that refused plain text.
func (n *Node) clusterRequiresTLS(view *fsm.State) bool {
	return view.Settings()[fsm.RequireTLS] == 1 || view.Index() < n.tlsAt.Load()
}

// watchPlain closes the connections with other nodes that are in plain text once it is refused. New ones are refused where they begin.
func (r *running) watchPlain(ctx context.Context, k *replica.Replica) {
	tick := time.NewTicker(plainCheck)
	defer tick.Stop()
	for required := false; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if r.config.RequireTLS {
			r.service.RequireTLS(ctx)
		}
		if now := r.requiresTLS(); now != required {
			required = now
			if required && r.config.TLS == (secure.Files{}) {
				r.log.Error("nobody can reach this node: the cluster refuses plain text (require_tls), and it has no certificate; start it with --tls-cert, --tls-key and --tls-ca")
			}
			r.layer.Recheck()
		}
		r.rememberTLS(k.View())
	}
}

// rememberTLS writes into the folder whether the cluster refuses plain text, when that has changed.
func (r *running) rememberTLS(view *fsm.State) {
	var at uint64
	if r.clusterRequiresTLS(view) {
		at = max(view.Index(), 1)
	}
	if (at > 0) == (r.tlsAt.Load() > 0) {
		return
	}
	if err := r.dir.setTLSRequired(at); err != nil {
		r.log.Warn("the setting require_tls can't be noted for the next start", "error", err)
		return
	}
	r.tlsAt.Store(at)
}
