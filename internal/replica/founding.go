package replica

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Founded reports whether the cluster's founding is complete in this node's state. Until then, the
// state does not show whether the cluster requires authentication.
func (r *Replica) Founded() bool { return founded(r.View()) }

// founded distinguishes a cluster that has served requests, or can serve them, from a new one whose
// leader has committed at most the genesis entry. The feature level alone cannot, because the data
// of an older release may be at level 1 too. But every leader that serves also records the nodes,
// and a restore, which drops those records, raises the revision.
func founded(view *fsm.State) bool {
	if view.Level() > 1 || view.Revision() > 0 || view.JumpPending() {
		return true
	}
	hasRecords := false
	view.EachNode(func(*fsm.Node) bool {
		hasRecords = true
		return false
	})
	return hasRecords
}

// initialAuthItem returns the item that enables authentication in a new cluster. It creates the
// administrator without a token, because a token in the nodes' configuration would be a shared
// secret. The service would reject this change as a lockout, but the operator can issue the first
// token through a node's admin socket.
func initialAuthItem() fsm.Item {
	role := access.Role{Name: kvoncev1.AdministratorRole, Grants: []access.Grant{{Permission: access.Administer}}}
	user := access.User{Name: kvoncev1.RootUser, Roles: []string{role.Name}}
	command := fsm.Command{Kind: fsm.SetAccess, Access: []access.Change{
		{Verb: access.SetRole, Role: role},
		{Verb: access.SetUser, User: user},
		{Verb: access.Enable},
	}}
	return fsm.Item{Kind: fsm.ItemUnregistered, Command: command.Encode()}
}
