//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/lossfs"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// The archive's fault points. The names match those in internal/sys/faultpoint.
const (
	beforeArchive  = "archive.before"
	afterArchive   = "archive.after"
	duringTransfer = "archive.transfer"
	duringCleanup  = "archive.cleanup"
)

// ArchivePoints returns the fault points that a node reaches only if it has archived messages.
func ArchivePoints() []string {
	return []string{beforeArchive, afterArchive, duringTransfer, duringCleanup}
}

// PowerCutAt is like Crash, but the node's disk then loses or tears its unsynced writes.
func PowerCutAt(point string) Fault {
	f := Crash(point)
	f.Name = "power-cut " + point
	return thenPowerCut(f)
}

// thenPowerCut extends f with a power cut on the node that f stopped, before the node is restarted.
func thenPowerCut(f Fault) Fault {
	heal := f.Heal
	f.Heal = func(ctx context.Context, e *Env, nodes []*cluster.Node) (err error) {
		if d := e.Disks[nodes[0].ID()]; d == nil {
			err = ErrNoDisk
		} else if confirmExited(ctx, e, nodes[0]) == nil {
			err = d.PowerCut(e.Random)
		}
		return errors.Join(err, heal(ctx, e, nodes))
	}
	return f
}

// awaitArchive waits until the node's archive contains records.
func awaitArchive(ctx context.Context, _ *Env, n *cluster.Node) error {
	err := Until(ctx, healTimeout, func(ctx context.Context) error {
		if !n.HasArchived(ctx) {
			return fmt.Errorf("%s archived nothing within %v", n.ID(), healTimeout)
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		return misbehaviour("%v", err)
	}
	return err
}

// awaitNewBatches waits until the node is ready and has archived several more batches. The node's
// next snapshot then depends on rows that did not exist when the node started.
func awaitNewBatches(ctx context.Context, e *Env, n *cluster.Node) error {
	if err := e.AwaitReady(ctx); err != nil {
		return err
	}
	const enough = 3 // The first two batches may have been written, or even applied, before the restart.
	increases, last := -1, -1.0
	return Eventually(ctx, "archive more records on "+n.ID(), func(ctx context.Context) error {
		records, err := n.ArchivedRecords(ctx)
		if err != nil {
			return err
		}
		if records > last {
			increases++
		}
		if last = records; increases < enough {
			return fmt.Errorf("%d new batches", increases)
		}
		return nil
	})
}

// FullArchive makes archive writes fail with ENOSPC, while the log can still be written.
func FullArchive(who chooser) Fault {
	return archiveDisk("archive-full", who, func(d *lossfs.FS) { d.FailWrites(syscall.ENOSPC) })
}

// BadArchiveSync makes one fsync of the archive fail with EIO.
func BadArchiveSync(who chooser) Fault {
	return archiveDisk("archive-eio", who, func(d *lossfs.FS) { d.FailSync(syscall.EIO) })
}

// archiveDisk returns a disk fault that affects only the archive. After the node has exited, a
// power cut discards the data that the node failed to sync.
func archiveDisk(name string, who chooser, fail func(*lossfs.FS)) Fault {
	return thenPowerCut(diskFault(name, who, func(d *lossfs.FS) { d.Confine(cluster.ArchiveDir); fail(d) }, healDisk))
}

// UnreadableArchive makes reads of a node's archive tables fail. The node is restarted first, so
// that its cache is cold. It is also made the leader, so that clients will notice if the node
// mistakes a failed read for a missing record.
func UnreadableArchive(who chooser) Fault {
	f := diskFault("archive-unreadable", who, nil, healDisk)
	var since time.Time
	f.Inject = each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		if e.Disks[n.ID()] == nil {
			return ErrNoDisk
		}
		if err := awaitArchive(ctx, e, n); err != nil {
			return err
		}
		defer func() { since = time.Now() }()
		return e.WithoutRequests(func() error { return inTurn(ctx, e, n, snapshot, kill, start, takeLead, failTables) })
	})
	f.Confirm = each(func(ctx context.Context, e *Env, n *cluster.Node) (err error) {
		// The node may not have read the failing tables, because they were cached or a compaction
		// replaced them.
		if time.Since(since) > 2*time.Second {
			err = failTables(ctx, e, n)
		}
		return errors.Join(err, confirmExited(ctx, e, n))
	})
	return f
}

// WithoutRequests stalls all client requests while the given function runs.
func (e *Env) WithoutRequests(do func() error) error {
	for _, n := range e.Cluster.Nodes() {
		defer n.ClientProxy().Heal()
		if err := n.ClientProxy().Set(proxy.ToTarget, proxy.Flow{Stall: true}); err != nil {
			return err
		}
	}
	return do()
}

func takeLead(ctx context.Context, e *Env, n *cluster.Node) error {
	if err := e.AwaitReady(ctx); err != nil {
		return err
	}
	return Lead(nil).Inject(ctx, e, []*cluster.Node{n})
}

func failTables(_ context.Context, e *Env, n *cluster.Node) error {
	e.Disks[n.ID()].FailReads(syscall.EIO, archiveFiles(n, Tables)...)
	return nil
}

// largestBatch chooses the running member whose generations stay open longest. Only such a node
// reliably deletes single rows, because sealed generations are rewritten instead.
func largestBatch(_ context.Context, e *Env) ([]*cluster.Node, error) {
	running := slices.DeleteFunc(e.Members(), func(n *cluster.Node) bool { return !n.Running() })
	if len(running) == 0 {
		return nil, errors.New("no member is running")
	}
	byBatch := func(a, b *cluster.Node) int { return a.ArchiveBatch() - b.ArchiveBatch() }
	return []*cluster.Node{slices.MaxFunc(running, byBatch)}, nil
}
