//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/proxy"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// makeHistory brings a new cluster to the state that the profile describes. It loses no
// acknowledged write, so the checkers apply to the whole round.
func (o *operator) makeHistory(ctx context.Context) error {
	change := map[origin]func(context.Context) error{
		bootstrapped: o.serve, replaced: o.replaceFounders, upgraded: o.upgradeMembers,
		restored: o.restoreCluster, recovered: o.recoverCluster,
	}[o.profile.origin]
	return inOrder(ctx, o.applySizes, change, o.serve, o.snapshotMembers)
}

// inOrder runs the steps in order, and stops at the first error.
func inOrder(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (o *operator) applySizes(ctx context.Context) error {
	err := fault.GrowLog(ctx, o.Env, o.profile.logMiB)
	if o.profile.slowLinks {
		for _, n := range o.Cluster.Nodes() {
			err = errors.Join(err, o.Cluster.Limit(ctx, n.ID(), slowLinkRate))
		}
	}
	return err
}

func (o *operator) snapshotMembers(ctx context.Context) (err error) {
	if o.profile.snapshot {
		for _, n := range o.Members() {
			err = errors.Join(err, fault.Eventually(ctx, "take a snapshot on "+n.ID(), n.Snapshot))
		}
	}
	return err
}

// replaceFounders replaces one or two of the founding members. The limit leaves spare nodes for
// later outages.
func (o *operator) replaceFounders(ctx context.Context) error {
	founders := o.Members()
	first := o.Random.IntN(len(founders) - 1)
	return o.replaceMembers(ctx, founders[first:first+pick(o.Random, 1, 2)]...)
}

func (o *operator) upgradeMembers(ctx context.Context) error {
	members := o.Members()
	for _, i := range o.Random.Perm(len(members)) {
		if err := o.Kill(ctx, members[i]); err != nil {
			return err
		}
		members[i].SetBinary(o.Today)
		if err := errors.Join(o.Start(ctx, members[i]), o.serve(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// restoreCluster takes a backup and restores it once or twice. Clients are cut off in the meantime,
// so that the backup contains all their writes. After a restore, new fencing tokens must still
// exceed the tokens that were issued after the backup was taken.
func (o *operator) restoreCluster(ctx context.Context) error {
	steps := []func(context.Context) error{o.takeBackup}
	for range pick(o.Random, 1, 2) {
		steps = append(steps, o.takeGrant, o.restoreMembers, o.AwaitHealthy)
	}
	return o.withoutClients(func() error { return inOrder(ctx, steps...) })
}

// withoutClients disconnects the workloads' clients from all members while the given function runs.
func (r *Run) withoutClients(do func() error) error {
	for _, n := range r.Members() {
		p, cut := n.ClientProxy(), proxy.Flow{Cut: true}
		defer p.Heal()
		if err := errors.Join(p.Set(proxy.ToTarget, cut), p.Set(proxy.ToClient, cut)); err != nil {
			return err
		}
	}
	return do()
}

func (o *operator) takeGrant(ctx context.Context) error {
	return o.call(ctx, "begin a message", func(ctx context.Context, c *client.Client) error {
		return (&workload.Worker{Process: "operator", Client: c, Recorder: o.Recorder}).Grant(ctx)
	})
}

func (o *operator) restoreMembers(ctx context.Context) error {
	members := o.Members()
	if err := o.Kill(ctx, members...); err != nil {
		return err
	}
	o.Recorder.Event(history.Event{Type: history.Rebuilt})
	o.token = fmt.Sprint(o.Random.Uint32())
	for _, n := range members {
		if err := errors.Join(fault.Wipe(o.Env, n), o.restoreNode(ctx, n, members)); err != nil {
			return err
		}
	}
	return o.Start(ctx, members...)
}

// recoverCluster recovers the cluster from the member with the newest log. The other members then
// join with empty disks. In half of the rounds, the operator first restarts them by mistake.
func (o *operator) recoverCluster(ctx context.Context) error {
	if err := o.Kill(ctx, o.Members()...); err != nil {
		return err
	}
	survivor, err := newestLog(ctx, o.Run)
	if err != nil {
		return err
	}
	if _, err := o.recover(ctx, survivor, "--confirm"); err != nil {
		return err
	}
	others := slices.DeleteFunc(o.Members(), func(n *cluster.Node) bool { return n == survivor })
	for _, n := range others {
		o.Retired[n.ID()] = true
	}
	err = errors.Join(o.Start(ctx, survivor), o.serve(ctx))
	if err == nil && pick(o.Random, false, true) {
		err = o.restartSuperseded(ctx, survivor, others)
	}
	for i := 0; i < len(others) && err == nil; i++ {
		err = errors.Join(fault.Wipe(o.Env, others[i]), o.addMember(ctx, others[i]))
	}
	return err
}

// restartSuperseded starts each old node in turn while the successor node is running. It then
// starts all old nodes together while the successor is down.
func (o *operator) restartSuperseded(ctx context.Context, successor *cluster.Node, old []*cluster.Node) error {
	for _, n := range old {
		if err := o.startSuperseded(ctx, n); err != nil {
			return err
		}
	}
	return errors.Join(o.Kill(ctx, successor), o.startSuperseded(ctx, old...), o.Start(ctx, successor))
}

func (o *operator) startSuperseded(ctx context.Context, nodes ...*cluster.Node) error {
	err := o.Start(ctx, nodes...)
	for _, n := range nodes {
		o.Note(n, "restarted although superseded")
		exited := func(context.Context) error { return checkExitedPermanently(n) }
		if err := fault.Eventually(ctx, "keep a superseded node out", exited); err != nil {
			return err
		}
		o.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: "superseded"})
	}
	return err
}
