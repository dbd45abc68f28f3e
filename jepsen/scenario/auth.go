//go:build linux

package scenario

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// authDuration is how long the load continues with authentication enabled.
const authDuration = 3 * time.Second

// toggleAuth enables authentication under load and then disables it again. All nodes must still
// replay the stored responses to requests that were sent before any user existed.
func (r *Run) toggleAuth(ctx context.Context) error {
	c, err := r.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	const all = "all"
	hash := sha256.Sum256([]byte(cluster.Token))
	role := &kvoncev1.Role{Name: all, Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_ADMINISTER}}}
	change := func(changes ...*kvoncev1.AccessChange) fault.Action {
		return func(ctx context.Context, _ *fault.Env, _ []*cluster.Node) error {
			_, err := c.ChangeAccess(ctx, changes...)
			return err
		}
	}
	enable := change(
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: all, Roles: []string{all}}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: all, Hash: hash[:]}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
	return fault.Fault{
		Name:   "rights",
		Choose: func(context.Context, *fault.Env) ([]*cluster.Node, error) { return nil, nil },
		Inject: func(ctx context.Context, e *fault.Env, _ []*cluster.Node) error {
			return errors.Join(fault.Until(ctx, settleTimeout, r.Askers[0].Ask), enable(ctx, e, nil))
		},
		Confirm: func(ctx context.Context, _ *fault.Env, _ []*cluster.Node) error {
			for id, s := range r.Cluster.Survey(ctx) { // Survey sends no token
				if !s.GetRestricted() {
					return fmt.Errorf("%s accepts unauthenticated requests", id)
				}
			}
			return r.checkReplayed(ctx)
		},
		Heal: change(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{}}),
	}.For(ctx, r.Env, authDuration)
}
