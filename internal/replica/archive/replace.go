package archive

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// copyBytes is the size of one read while a generation is rebuilt.
const copyBytes = 1 << 20

// rebuild replaces generations with a sealed one that has their needed rows and results.
func (c *compactor) rebuild(ctx context.Context, event string, old ...*generation) error {
	// A write may have chosen generation 0 just before generations were allowed.
	if err := c.catalog.change(func() error { return nil }); err != nil {
		return err
	}
	var total Size
	for _, g := range old {
		total = total.plus(g.size())
	}
	began, reserve := time.Now(), c.disk.freeBytes()/2 // the new size is only an estimate
	done := c.options.reportProgress("building an archive generation", total.Records)
	pace := func(n int) error {
		if done.Add(n / buildPasses); c.disk.freeBytes() < reserve {
			for _, g := range old {
				g.leastRebuiltBytes = min(reserve, g.diskBytes.Load())
			}
			return errNoSpace
		}
		return ctx.Err()
	}
	g, err := c.catalog.build(pace, func(b *builder) error { return c.copyNeeded(old, b) })
	if err != nil {
		return err
	}
	faultpoint.Hit(faultpoint.DuringSeal)
	if g == nil {
		return c.drop(old)
	}
	if err := c.catalog.replaceGenerations(old, g, c.noteCleanup); err != nil {
		return err
	}
	c.options.Log.Info(event, "generation", g.number, "records", g.size().Records, "bytes", g.diskBytes.Load(),
		"took", time.Since(began))
	return nil
}

func (c *compactor) noteCleanup(m *metadata) { m.cleaned = max(m.cleaned, c.oldest.Index) }

func (c *compactor) copyNeeded(old []*generation, b *builder) error {
	queues, err := c.catalog.queuesOf(old)
	source := subset{c.catalog, func(g *generation) bool { return slices.Contains(old, g) }}
	for _, q := range queues {
		rows, results := c.oldest.Extent.Obsolete(q)
		for from := (inbox.Place{Since: rows}); err == nil; {
			var records []*inbox.Record
			if records, err = source.Read(q, from, endOfTime, copyBytes); len(records) == 0 || err != nil {
				break
			}
			from, err = records[len(records)-1].Place().Next(), b.addAll(records, results)
		}
	}
	return err
}

// addAll adds records, without the results from before the given cluster time.
func (b *builder) addAll(records []*inbox.Record, resultsFrom uint64) error {
	for _, r := range records {
		if r.Since < resultsFrom {
			r = r.WithoutResult()
		}
		if err := b.add(r); err != nil {
			return err
		}
	}
	return b.pace(len(records))
}

// dropObsolete deletes the generations that have no needed row, and take no new ones.
func (c *compactor) dropObsolete() error {
	dead := slices.DeleteFunc(slices.Clone(c.catalog.list()), func(g *generation) bool {
		if g.awaitsSealing() {
			queues, err := c.catalog.queuesOf([]*generation{g})
			return err != nil || len(queues) > 0 // the sweep reports an error
		}
		return g.seal == nil || !g.seal.isObsolete(c.oldest.Extent)
	})
	if len(dead) == 0 || c.disk.freeBytes() < minStepBytes { // a failed write of the catalog would be fatal
		return nil
	}
	return c.drop(dead)
}

func (c *compactor) drop(dead []*generation) error {
	if err := c.catalog.replaceGenerations(dead, nil, c.noteCleanup); err != nil {
		return err
	}
	for _, g := range dead {
		c.options.Log.Info("archive generation dropped", "generation", g.number, "bytes", g.diskBytes.Load())
	}
	return nil
}

// canCleanInPlace reports whether unsealing would free space. A table's file stays until all of it
// is rewritten, and for as long as a scrub or transfer holds the sealed generation.
func (c *compactor) canCleanInPlace(g *generation) bool {
	limit := max(c.disk.writeBudget(), rowTableBytes+rowTableBytes/8)
	return c.disk.writeBudget() >= databaseBytes && g.holders.Load() == 1 &&
		!slices.ContainsFunc(g.seal.database, func(f sealedFile) bool { return f.size > limit })
}

// unseal replaces a generation with a closed one that has the same files, and cleans that in small
// steps. It is sealed again when the disk has space for a copy.
func (c *compactor) unseal(ctx context.Context, old *generation) error {
	g := c.catalog.newGeneration(c.catalog.lastNumber.Add(1), status{stage: stageClosed, size: old.size()})
	err := c.health.whileOpen(func() error {
		for _, f := range old.seal.database { // nothing else would detect a truncated manifest
			if err := c.disk.checkFileQuickly(old, f); err != nil {
				return err
			}
		}
		if err := c.disk.linkFiles(old, old.seal.database, g.dir, c.disk.Link); err != nil {
			return errors.Join(err, errNoSpace) // without hard links, only a copy would do
		}
		_, err := c.catalog.openGeneration(g)
		return err
	})
	if err == nil {
		err = c.catalog.writeIn(g, (*writer).commit) // the serial takes the place of the seal
	}
	if err != nil {
		c.catalog.release(g)
		return err
	}
	if err := c.catalog.replaceGenerations([]*generation{old}, g, c.noteCleanup); err != nil {
		return err
	}
	c.options.Log.Info("cleaning an archive generation in place, because free space is low", "generation", g.number)
	return c.cleanRows(ctx, g)
}
