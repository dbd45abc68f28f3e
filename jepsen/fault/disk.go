//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/lossfs"
)

// ErrNoDisk means that the cluster was started without simulated disks.
var ErrNoDisk = errors.New("the nodes have no simulated disks")

// StallTimeout is how long a disk write may take before the node exits. It applies to nodes with
// simulated disks.
const StallTimeout = 2 * time.Second

// diskFault returns a disk fault. The affected nodes must exit with code 11, which permits a
// restart.
func diskFault(name string, who chooser, on, off func(*lossfs.FS)) Fault {
	return Fault{
		Name: name, Stops: true, Choose: who,
		Inject: each(func(_ context.Context, e *Env, n *cluster.Node) error {
			if e.Disks[n.ID()] == nil {
				return ErrNoDisk
			}
			on(e.Disks[n.ID()])
			return nil
		}),
		Confirm: each(confirmExited),
		Heal: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if d := e.Disks[n.ID()]; d != nil {
				off(d)
			}
			if exit, ended := n.Exit(); ended && exit.Code != 11 {
				return misbehaviour("%s has a failed disk and exited with %d, expected 11", n.ID(), exit.Code)
			}
			return restartIfExited(ctx, e, n)
		}),
	}
}

func healDisk(d *lossfs.FS) {
	d.DelaySync(0)
	d.FailSync(0)
	d.FailWrites(0)
	d.FailReads(0)
	d.Confine("")
}

// restartIfExited restarts a node that has exited, as a supervisor would, unless its exit code
// forbids a restart.
func restartIfExited(ctx context.Context, e *Env, n *cluster.Node) error {
	exit, ended := n.Exit()
	if !ended {
		return nil
	}
	e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: exit.Text})
	if err := checkNoFalseCorruption(n); err != nil {
		return err
	}
	return start(ctx, e, n)
}

// checkNoFalseCorruption returns an error if the node has exited with the code for corrupt data.
// Call it only for nodes whose data is intact.
func checkNoFalseCorruption(n *cluster.Node) error {
	if exit, ended := n.Exit(); ended && exit.Code == 10 {
		return misbehaviour("%s exited with 10 although its data is intact", n.ID())
	}
	return nil
}

// FullDisk makes all writes fail with ENOSPC.
func FullDisk(who chooser) Fault {
	return diskFault("disk-full", who, func(d *lossfs.FS) { d.FailWrites(syscall.ENOSPC) }, func(d *lossfs.FS) { d.FailWrites(0) })
}

// BadSync makes one fdatasync fail with EIO.
func BadSync(who chooser) Fault {
	return diskFault("disk-eio", who, func(d *lossfs.FS) { d.FailSync(syscall.EIO) }, func(d *lossfs.FS) { d.FailSync(0) })
}

// SlowDisk makes every fdatasync take longer than StallTimeout.
func SlowDisk(who chooser) Fault {
	return diskFault("disk-slow", who, func(d *lossfs.FS) { d.DelaySync(3 * time.Second) }, func(d *lossfs.FS) { d.DelaySync(0) })
}

// hangDuration is how long an fdatasync blocks on a hung disk.
const hangDuration = 30 * time.Second

// HungDisk makes every fdatasync on the leader block for 30 s. The node detects the stall after
// StallTimeout and tries to exit, but the kernel keeps the process alive until the disk responds.
// The other nodes must continue without it for that whole time.
func HungDisk() Fault {
	f := diskFault("disk-hung", Leader, func(d *lossfs.FS) { d.DelaySync(hangDuration) }, func(d *lossfs.FS) { d.DelaySync(0) })
	f.Least = hangDuration
	f.Confirm = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		if n := e.Cluster.Leader(ctx); n == nil || n == nodes[0] {
			return fmt.Errorf("no leader has replaced %s", nodes[0].ID())
		}
		return nil
	}
	inject, heal := f.Inject, f.Heal
	var since time.Time
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		since = time.Now()
		return inject(ctx, e, nodes)
	}
	f.Heal = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		if time.Since(since) < hangDuration/2 { // the run was interrupted, possibly before the node detected the stall
			return heal(ctx, e, nodes)
		}
		e.Disks[nodes[0].ID()].DelaySync(0)
		if _, err := nodes[0].Wait(ctx); err != nil {
			return misbehaviour("%s did not exit although its disk stalled: %v", nodes[0].ID(), err)
		}
		return heal(ctx, e, nodes)
	}
	return f
}

// PowerCut kills nodes and discards their unsynced writes. Some unsynced pages are torn instead.
func PowerCut(who chooser) Fault {
	f := Kill(who)
	f.Name = "power-cut"
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		if err := each(kill)(ctx, e, nodes); err != nil {
			return err
		}
		seed := e.Random.Uint64()
		return each(func(_ context.Context, e *Env, n *cluster.Node) error {
			d := e.Disks[n.ID()]
			if d == nil {
				return ErrNoDisk
			}
			return d.PowerCut(rand.New(rand.NewPCG(seed, 0)))
		})(ctx, e, nodes)
	}
	return f
}
