//go:build linux

package scenario

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// operator performs the documented operating procedures on the cluster during one round of the
// Sequences scenario.
type operator struct {
	*Run
	profile profile
	spares  []*cluster.Node // nodes that have never been members
	backup  string          // path of the backup; empty until one is taken
	token   string          // cluster token of the most recent restore
}

// serve waits until the cluster is healthy and lets clients use it for a moment.
func (o *operator) serve(ctx context.Context) error {
	if err := o.AwaitHealthy(ctx); err != nil {
		return err
	}
	workload.Sleep(ctx, time.Second)
	return nil
}

// call retries a request until it succeeds. It bypasses the proxies, so it works while the other
// clients are cut off.
func (o *operator) call(ctx context.Context, goal string, request func(context.Context, *client.Client) error) error {
	var endpoints []string
	for _, n := range o.Members() {
		endpoints = append(endpoints, n.ClientAddress())
	}
	return fault.Eventually(ctx, goal, func(ctx context.Context) error {
		if err := fault.Supervise(ctx, o.Env); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		c, err := client.Open(ctx, client.WithEndpoints(endpoints...), client.WithLogger(quiet))
		if err != nil {
			return err
		}
		defer func() { _ = c.Close(ctx) }() // If Close fails, the client's registration expires on its own.
		return request(ctx, c)
	})
}

// addMember starts a node with an empty data directory and makes it a voter.
func (o *operator) addMember(ctx context.Context, n *cluster.Node) error {
	n.SetJoins()
	n.SetBinary(o.Today)
	if err := o.Start(ctx, n); err != nil {
		return err
	}
	delete(o.Retired, n.ID())
	err := o.call(ctx, "add "+n.ID(), func(ctx context.Context, c *client.Client) error {
		return c.AddMember(ctx, n.ID(), n.RaftAddress())
	})
	if err != nil {
		return err
	}
	return o.call(ctx, "promote "+n.ID(), func(ctx context.Context, c *client.Client) error {
		return c.PromoteMember(ctx, n.ID())
	})
}

// replaceMembers replaces the given members with spare nodes, whether or not the members are
// running.
func (o *operator) replaceMembers(ctx context.Context, members ...*cluster.Node) error {
	for _, old := range members {
		spare := o.spares[0]
		o.spares = o.spares[1:]
		o.Note(spare, "replaces "+old.ID())
		if err := o.addMember(ctx, spare); err != nil {
			return err
		}
		o.Retired[old.ID()] = true
		err := o.call(ctx, "remove "+old.ID(), func(ctx context.Context, c *client.Client) error {
			return c.RemoveMember(ctx, old.ID())
		})
		if err == nil && old.Running() {
			err = o.Kill(ctx, old)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (o *operator) takeBackup(ctx context.Context) error {
	o.backup = filepath.Join(o.Cluster.Nodes()[0].Dir(), "backup")
	return fault.Eventually(ctx, "take a backup", func(ctx context.Context) error {
		leader, err := o.Cluster.WaitReady(ctx)
		if err != nil {
			return err
		}
		return saveBackup(ctx, leader, o.backup)
	})
}

// restoreNode restores the backup into the empty data directory of one of the members.
func (o *operator) restoreNode(ctx context.Context, n *cluster.Node, members []*cluster.Node) error {
	var list []string
	for _, m := range members {
		list = append(list, m.ID()+"="+m.RaftAddress())
	}
	o.Note(n, "restored from the backup")
	out, err := exec.CommandContext(ctx, o.Today, "restore", o.backup, "--id", n.ID(), "--data-dir", n.DataDir(),
		"--initial-cluster", strings.Join(list, ","), "--cluster-token", o.token, keepConsumersRunning).CombinedOutput()
	if err != nil {
		return &fault.Misbehaviour{Text: fmt.Sprintf("failed to restore %s: %v: %s", n.ID(), err, out)}
	}
	return nil
}
