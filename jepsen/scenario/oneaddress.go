//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func oneAddress() *Scenario {
	return &Scenario{
		Name: "one-address",
		About: "clients with certificates and roles reach the cluster only through a load balancer, during a rolling " +
			"restart and while leaders are killed, paused and partitioned",
		Balanced: true,
		Workloads: func(r *Run) []workload.Workload {
			return append(mixed(r), workload.OrderedAppends(), workload.UnregisteredAppends())
		},
		Workers: 2, Rate: 60, Batches: true,
		Steps:  throughOneAddress,
		Expect: check.Expect{Applied: common, LeaderChanges: 4, Kills: 4, FaultWindows: true},
		Gap:    10 * time.Second,
	}
}

func throughOneAddress(ctx context.Context, r *Run) error {
	root, err := r.Open(ctx, r.balancer.as(rootName))
	if err != nil {
		return err
	}
	defer func() { _ = root.Close(ctx) }()
	if err := enableRoles(ctx, root); err != nil {
		return err
	}
	err = During(time.Second, 0, fault.Restart(fault.Everyone))(ctx, r)
	if err == nil {
		err = r.checkEveryNodeServes(ctx)
	}
	if err == nil {
		err = During(1500*time.Millisecond, 700*time.Millisecond,
			fault.Kill(fault.Leader), fault.Pause(fault.Leader), fault.Mute(fault.Leader),
			fault.Isolate(fault.Leader), fault.Isolate(fault.Follower))(ctx, r)
	}
	// The final checks query the nodes without credentials.
	_, disabled := root.ChangeAccess(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{}})
	return errors.Join(err, disabled)
}

// enableRoles creates a user for each client certificate, and enables authentication.
func enableRoles(ctx context.Context, root *client.Client) error {
	everything := func(right kvoncev1.Grant_Right, space kvoncev1.Grant_Space) *kvoncev1.Grant {
		return &kvoncev1.Grant{Right: right, Space: space, Beginning: true}
	}
	var changes []*kvoncev1.AccessChange
	for _, role := range []*kvoncev1.Role{
		{Name: rootName, Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_ADMINISTER}}},
		{Name: readerName, Grants: []*kvoncev1.Grant{everything(kvoncev1.Grant_READ, kvoncev1.Grant_KEYS)}},
		{Name: writerName, Grants: []*kvoncev1.Grant{
			everything(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS), everything(kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES)}},
	} {
		user := &kvoncev1.User{Name: role.GetName(), Roles: []string{role.GetName()}}
		changes = append(changes, setRole(role), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: user}})
	}
	// The faults use the harness's token.
	_, err := root.ChangeAccess(ctx, append(changes, addToken(rootName, cluster.Token),
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})...)
	return err
}

// checkEveryNodeServes requires that each node alone is enough for a write, and that none lets a
// client do what its role forbids.
func (r *Run) checkEveryNodeServes(ctx context.Context) error {
	for _, n := range r.Cluster.Nodes() {
		for name, allowed := range map[string]bool{writerName: true, readerName: false} {
			if err := r.checkServes(ctx, n, name, allowed); err != nil {
				return &fault.Misbehaviour{Text: fmt.Sprintf("%s through %s: %v", name, n.ID(), err)}
			}
		}
	}
	return nil
}

func (r *Run) checkServes(ctx context.Context, n *cluster.Node, user string, mayWrite bool) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	c, err := r.Open(ctx, append(n.PinnedOptions(), r.balancer.as(user))...)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	_, err = c.Put(ctx, "one-address", nil)
	if (mayWrite && err != nil) || (!mayWrite && !errors.Is(err, client.ErrNotAllowed)) {
		return fmt.Errorf("a put ended with the error %v", err)
	}
	if err := c.PromoteMember(ctx, n.ID()); !errors.Is(err, client.ErrNotAllowed) {
		return fmt.Errorf("a membership change ended with the error %v", err)
	}
	return nil
}
