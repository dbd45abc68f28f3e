//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Stranger starts a non-member as a separate single-node cluster, as if it had been reinitialized
// by mistake. It then kills all other nodes, so that only the stranger responds to clients.
func Stranger(stranger *cluster.Node) Fault {
	return Fault{
		Name: "stranger", Stops: true,
		Choose: func(_ context.Context, e *Env) ([]*cluster.Node, error) {
			return slices.DeleteFunc(e.Cluster.Nodes(), func(n *cluster.Node) bool { return n == stranger }), nil
		},
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			stranger.SetStandalone()
			if err := stranger.Start(); err != nil {
				return err
			}
			err := Until(ctx, confirmTimeout, func(ctx context.Context) error {
				s, err := stranger.Status(ctx)
				if err == nil && !s.GetReady() {
					err = fmt.Errorf("%s is not ready", stranger.ID())
				}
				return err
			})
			return errors.Join(err, each(kill)(ctx, e, nodes))
		},
		Confirm: each(confirmExited),
		Heal: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			_, err := stranger.Kill(ctx)
			return errors.Join(err, each(start)(ctx, e, nodes))
		},
	}
}
