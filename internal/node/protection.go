package node

import (
	"errors"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/protection"
	"github.com/kvonce/kvonce/internal/replica"
)

// loadProtection reads whom the cluster let in when this node last ran.
func (n *Node) loadProtection() error {
	err := n.protection.Load()
	if errors.Is(err, protection.ErrDamaged) {
		return replica.Unfit("%w; delete it, and keep strangers away until this node is ready: it is made again from the log", err)
	}
	return err
}

// noteProtection keeps whom a state lets in for the next start. A full disk is no reason to stop serving.
func (n *Node) noteProtection(s *fsm.State) {
	if err := n.protection.Note(protection.Of(s)); err != nil {
		n.log.Error("a change of rights or require_tls can't be noted: after a crash this node goes by the older ones until it has caught up", "error", err)
	}
}
