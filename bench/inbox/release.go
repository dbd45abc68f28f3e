package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// version is a kvnode binary whose throughput is compared.
type version struct {
	name, binary string
	level        uint64
}

// compareWithRelease measures the working tree and a release under the same conditions.
func (b *benchmark) compareWithRelease(ctx context.Context) (err error) {
	current, release := version{"working tree", b.kvnode, fsm.FeatureLevel}, version{name: b.release, level: b.releaseLevel()}
	if release.binary, err = b.buildNode(ctx, b.release); err != nil {
		return err
	}
	if b.selected("empty") {
		ours, theirs := b.emptyContender(current.name, current.binary), b.emptyContender(release.name, release.binary)
		if err := b.compare(ctx, "Empty inbox", ours, theirs); err != nil {
			return err
		}
	}
	if b.selected("loaded") {
		if err := b.compareLoaded(ctx, current, release); err != nil {
			return err
		}
	}
	if b.selected("redelivery") {
		return b.compareRedelivery(ctx, current, release)
	}
	return nil
}

func (b *benchmark) compareLoaded(ctx context.Context, current, release version) (err error) {
	var contenders []*contender
	for _, v := range []version{current, release} {
		var c *loadedCluster
		if c, _, err = b.startVersionLoaded(ctx, v, b.records); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
		defer func() { err = errors.Join(err, c.close()) }()
		var sealed series
		if sealed, err = c.awaitSealed(ctx); err != nil {
			return err
		}
		b.report.add("Sealed generations per node, "+v.name, sealed)
		contenders = append(contenders, b.loadedContender(v.name, c))
	}
	ours, theirs, title := contenders[0], contenders[1], fmt.Sprintf("%d records", b.records)
	if err := b.compare(ctx, title, ours, theirs); err != nil {
		return err
	}
	b.report.compare(title+", expired per round", ours.removed, theirs.name, theirs.removed)
	b.report.compare(title+", expired per new message", ours.expired, theirs.name, theirs.expired)
	return nil
}

func (b *benchmark) compare(ctx context.Context, title string, ours, theirs *contender) error {
	if err := b.alternate(ctx, ours, theirs); err != nil {
		return err
	}
	b.report.compare(title+" (messages/s)", ours.rate, theirs.name, theirs.rate)
	b.report.compare(title+", CPU of all nodes (µs/message)", ours.cpu, theirs.name, theirs.cpu)
	return nil
}

// awaitSealed waits until each node has sealed all generations but the open one, and counts them.
func (c *cluster) awaitSealed(ctx context.Context) (counts series, err error) {
	err = c.poll(ctx, func(context.Context) (err error) {
		counts, err = c.perNode(sealedGenerations)
		return err
	})
	if err != nil {
		return nil, err
	}
	return counts, c.awaitIdle(ctx)
}

func sealedGenerations(n *localcluster.Node) (float64, error) {
	pattern := filepath.Join(n.DataDir(), "raft", "archive.[0-9]*")
	all, _ := filepath.Glob(pattern)
	sealed, err := filepath.Glob(filepath.Join(pattern, "seal"))
	if err == nil && len(sealed) < max(1, len(all)-1) {
		err = fmt.Errorf("only %d of %d generations are sealed; a small inbox needs more --records", len(sealed), len(all))
	}
	return float64(len(sealed)), err
}

// metered runs a load and adds up the CPU time of all nodes. That includes the background work, such
// as compactions, that the load leaves behind.
func (c *cluster) metered(ctx context.Context, run func() (harness.Outcome, error)) (r round, err error) {
	before, err := c.perNode(cpuSeconds)
	if err != nil {
		return r, err
	}
	if r.Outcome, err = run(); err != nil {
		return r, err
	}
	if err := c.awaitIdle(ctx); err != nil {
		return r, err
	}
	after, err := c.perNode(cpuSeconds)
	for i := range after {
		r.cpuSeconds += after[i] - before[i]
	}
	return r, err
}
