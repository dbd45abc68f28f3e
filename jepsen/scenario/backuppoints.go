//go:build linux

package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/bucket"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// randomPoints is how many are restored per cluster: by index, revision and time in turn.
	randomPoints = 3
	// concurrentClones exceeds the CPUs of a small machine, because a clone mostly waits to be
	// ready.
	concurrentClones = 4
)

// destroyAndRestore destroys all nodes under load, while the leader is isolated and the store is
// slow. It inspects their backup, and then restores its latest point on the same hosts.
func (b *backupRun) destroyAndRestore(ctx context.Context) error {
	nodes := b.Cluster.Nodes()
	err := b.while(ctx, fault.Store(b.bucket, bucket.Slow), func(ctx context.Context) error {
		return b.while(ctx, fault.Isolate(fault.Leader), func(ctx context.Context) error { return b.Kill(ctx, nodes...) })
	})
	if err != nil {
		return err
	}
	defer b.postings.Suspend()()
	if err := inOrder(ctx, b.auditRemains, b.inspectBackup); err != nil {
		return err
	}
	var index uint64
	for _, n := range nodes {
		if err := os.RemoveAll(n.DataDir()); err != nil {
			return err
		}
		if index, err = b.restore(ctx, b.bucket.Location(), n, keepConsumersRunning); err != nil {
			return &fault.Misbehaviour{Text: "failed to restore the latest point: " + err.Error()}
		}
	}
	b.Recorder.Event(history.Event{Type: history.Rebuilt, Index: index})
	b.predecessors, b.current = append(b.predecessors, b.current), generation{began: b.Recorder.Now()}
	return b.Start(ctx, nodes...)
}

// auditRemains starts the killed nodes once more, without access to the store. Only their disks can
// tell which of the writes with an unknown outcome were committed.
func (b *backupRun) auditRemains(ctx context.Context) error {
	b.bucket.Set(bucket.Busy)
	defer b.bucket.Set(bucket.None)
	nodes := b.Cluster.Nodes()
	return errors.Join(b.saveDisaster(ctx), b.Start(ctx, nodes...), b.audit(ctx), b.Kill(ctx, nodes...))
}

// audit records what the running cluster holds. The workload must be suspended.
func (b *backupRun) audit(ctx context.Context) error {
	return fault.Eventually(ctx, "read the ledger", func(ctx context.Context) error {
		return withClient(ctx, b.Cluster, func(c *client.Client) error {
			contents, err := workload.ReadPostings(ctx, c)
			if err == nil {
				b.Recorder.Event(history.Event{Type: history.Audited, Contents: &contents})
			}
			return err
		})
	})
}

func withClient(ctx context.Context, of *cluster.Cluster, use func(*client.Client) error) error {
	c, err := client.Open(ctx, append(of.ClientOptions(), client.WithLogger(quiet))...)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }() // a registration that remains expires
	return use(c)
}

// storeCopy is the store at one instant, as a directory.
type storeCopy struct {
	dir string
	*listing
}

// probe is a point to restore from a copy.
type probe struct {
	from  storeCopy
	point history.Point
}

func (c storeCopy) at(index uint64) probe {
	return probe{c, history.Point{Target: history.Target{Index: index}, Promised: c.Has(index)}}
}

// inspectBackup lists the store as it was around each deletion and at each disaster, and restores
// points from those copies.
func (b *backupRun) inspectBackup(ctx context.Context) error {
	states := append(b.bucket.TakePast(), b.current.disasters...)
	all, err := b.copies(ctx, states)
	if err != nil {
		return err
	}
	probes, err := b.probeRise(ctx, states)
	if err != nil {
		return err
	}
	probes = slices.Concat(probes, b.probeGap(all), b.probeAtRandom(all))
	disasters := all[len(all)-len(b.current.disasters):]
	for _, c := range disasters {
		probes = append(probes, probe{c, history.Point{Promised: true}})
	}
	last := disasters[len(disasters)-1]
	if len(last.Ranges) > 0 {
		probes = append(probes, last.at(last.Ranges[0].First)) // the oldest point that retention left
	}
	group, inspecting := errgroup.WithContext(ctx)
	group.SetLimit(concurrentClones)
	for _, p := range probes {
		group.Go(func() error { return b.inspect(inspecting, p) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if _, err := b.kvnode(ctx, append([]string{"backup", "verify", last.dir, "--temp-dir=" + b.dir}, b.identity...)...); err != nil {
		return &fault.Misbehaviour{Text: "the backup does not verify: " + err.Error()}
	}
	return nil
}

// save creates a copy with the objects of all the given states.
func (b *backupRun) save(ctx context.Context, states ...bucket.State) (c storeCopy, err error) {
	if c.dir, err = os.MkdirTemp(b.dir, "store-"); err != nil {
		return c, err
	}
	for _, s := range states {
		if err := s.Save(c.dir); err != nil {
			return c, err
		}
	}
	if c.listing, err = b.list(ctx, c.dir); err != nil {
		return c, &fault.Misbehaviour{Text: "failed to list the backup: " + err.Error()}
	}
	return c, nil
}

// copies saves each state, and records its listing.
func (b *backupRun) copies(ctx context.Context, states []bucket.State) (all []storeCopy, err error) {
	for _, s := range states {
		c, err := b.save(ctx, s)
		if err != nil {
			return nil, err
		}
		if !s.LastDeletion.IsZero() {
			c.Window = int64(s.LastDeletion.Add(-backupRetention).Sub(b.Recorder.Time(0)))
		}
		b.Recorder.Event(history.Event{Type: history.Listed, Listing: &c.Listing, Text: c.dir})
		all = append(all, c)
	}
	return all, nil
}

// probeRise selects the latest point of a store that has the whole log, but no base from after the
// hold. Its restore must replay the rise of the feature level, and all faults that followed.
func (b *backupRun) probeRise(ctx context.Context, states []bucket.State) ([]probe, error) {
	if b.current.risen == 0 {
		return nil, nil
	}
	c, err := b.save(ctx, states...)
	if err != nil {
		return nil, err
	}
	for _, base := range c.bases {
		if base.Index > b.current.held {
			stem, _, _ := strings.Cut(base.Name, ".")
			err = errors.Join(err, os.Remove(filepath.Join(c.dir, base.Name)), os.Remove(filepath.Join(c.dir, stem+".manifest")))
		}
	}
	if c.Last() >= b.current.risen {
		b.note(levelReplayed)
	}
	return []probe{{c, history.Point{Promised: true}}}, err
}

// probeGap selects a point between a gap and the next base, which no restore can reach. It takes
// the latest copy that spans the gap, because the earliest has no segment after the gap to skip to.
func (b *backupRun) probeGap(all []storeCopy) []probe {
	gap := b.current.gap
	for _, c := range slices.Backward(all) {
		if gap > 0 && c.Last() > gap && c.Ranges[0].First < gap {
			if !c.Has(gap) {
				b.note(gapListed)
			}
			return []probe{c.at(gap)}
		}
	}
	return nil
}

// probeAtRandom selects points at random writes in random copies.
func (b *backupRun) probeAtRandom(all []storeCopy) (probes []probe) {
	writes := b.acknowledged(b.current.began)
	for _, i := range b.Random.Perm(len(all)) {
		c := all[i]
		if len(c.Ranges) == 0 || len(probes) == randomPoints {
			continue
		}
		inner := innerWrites(writes, pick(b.Random, c.Ranges...))
		if len(inner) == 0 {
			continue
		}
		op := pick(b.Random, inner...)
		targets := []history.Target{{Index: op.Index}, {Revision: op.Revision}, {At: op.End}}
		probes = append(probes, probe{c, history.Point{Target: targets[len(probes)%len(targets)], Promised: true}})
	}
	return probes
}

// innerWrites returns the writes whose index, revision and end all identify a point in the range.
func innerWrites(writes []history.Operation, r history.Range) []history.Operation {
	inside := slices.DeleteFunc(slices.Clone(writes), func(op history.Operation) bool {
		return op.Index <= r.First || op.Index > r.Last
	})
	var lastStart int64
	for _, op := range inside {
		lastStart = max(lastStart, op.Start)
	}
	return slices.DeleteFunc(inside, func(op history.Operation) bool { return op.End+int64(time.Millisecond) >= lastStart })
}

// inspect restores a point as a cluster of one node, and records what clients find there.
func (b *backupRun) inspect(ctx context.Context, p probe) (err error) {
	dir, err := os.MkdirTemp(b.dir, "clone-")
	if err != nil {
		return err
	}
	const name = "--cluster-name=clone"
	clone, err := cluster.New(cluster.Config{Nodes: 1, Dir: dir, Binary: b.Today, Backend: cluster.Loopback,
		Flags: []string{name, longStallTimeout}, Env: b.bucket.Env(), ArchiveRecords: []int{100_000}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, clone.Close()) }()
	if err := clone.Prepare(ctx); err != nil {
		return err
	}
	point, flags := p.point, append(b.targetFlags(p.point.Target), name, "--pause-consumers")
	if point.Index, err = b.restore(ctx, p.from.dir, clone.Nodes()[0], flags...); err != nil {
		point.Error = err.Error()
	} else if point.Contents, err = b.readClone(ctx, clone); err != nil {
		return &fault.Misbehaviour{Text: fmt.Sprintf("failed to read the cluster restored in %s: %v", dir, err)}
	}
	b.Recorder.Event(history.Event{Type: history.Inspected, Point: &point, Text: p.from.dir})
	return nil
}

func (b *backupRun) targetFlags(t history.Target) []string {
	switch {
	case t.Index > 0:
		return []string{fmt.Sprint("--to-index=", t.Index)}
	case t.Revision > 0:
		return []string{fmt.Sprint("--to-revision=", t.Revision)}
	case t.At > 0:
		return []string{"--to-time=" + b.Recorder.Time(t.At).UTC().Format(time.RFC3339Nano)}
	}
	return nil
}

func (b *backupRun) readClone(ctx context.Context, clone *cluster.Cluster) (contents history.Contents, err error) {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	n := clone.Nodes()[0]
	if err := n.Start(); err != nil {
		return contents, err
	}
	if _, err := clone.WaitReady(ctx); err != nil {
		return contents, err
	}
	err = withClient(ctx, clone, func(c *client.Client) (err error) {
		contents, err = workload.ReadPostings(ctx, c)
		_, resumeErr := c.Inbox().ResumeAll(ctx)
		return cmp.Or(err, resumeErr)
	})
	if err != nil {
		return contents, err
	}
	conn, err := connect(n)
	if err != nil {
		return contents, err
	}
	contents.Responses, err = b.postings.Retry(ctx, conn)
	return contents, errors.Join(err, conn.Close())
}
