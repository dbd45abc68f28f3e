package archive

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/fsm/inbox"
)

const (
	// Sealed generations are rewritten once their garbage is 1/sealedGarbageShare of the archive.
	sealedGarbageShare = 5
	// maxSmallGenerations is how many generations may be below half of their target size.
	maxSmallGenerations = 24
	// compactionRetry is the time after which free space may have changed enough to plan again.
	compactionRetry = time.Minute
	// compactionTurn is the time after which no further step starts, so that cleanup gets its turn.
	compactionTurn = time.Minute
	// databaseBytes allows for the files of a new database besides its tables.
	databaseBytes = 128 << 10
	// A node's turn at sealing lasts somewhat longer than the work usually takes.
	sealTurnPerRecord, maxSealTurn = 15 * time.Microsecond, time.Minute
)

var errNoSpace = errors.New("the disk lacks free space")

// compactor deletes obsolete rows, and seals, rewrites and merges generations. It is not safe for
// concurrent use.
type compactor struct {
	options         *Options
	disk            *disk
	health          *health
	catalog         *catalog
	flush           func(inbox.Extent) error
	discardIncoming func(idle time.Duration)
	sending         *atomic.Int64 // the number of running transfers
	sealTurn        atomic.Int64  // see Store.SetSealTurn

	oldest            State // the state of the last cleanup
	compacted, warned time.Time
}

func (c *compactor) compact(ctx context.Context) error {
	if !c.catalog.usesGenerations() || (!c.catalog.compactionDue.Swap(false) && time.Since(c.compacted) < compactionRetry) {
		return nil
	}
	c.compacted = time.Now()
	return c.health.supervise(func() error {
		c.discardIncoming(abandonedAfter)
		for steps := len(c.catalog.list()); steps > 0 && time.Since(c.compacted) < compactionTurn; steps-- {
			worked, err := c.compactOnce(ctx)
			switch {
			case c.health.Err() == nil && (errors.Is(err, errNoSpace) || errors.Is(err, syscall.ENOSPC)):
				c.warnOfSpace()
				return nil
			case ctx.Err() != nil, errors.Is(err, ErrClosed):
				return err
			case err != nil || !worked:
				return c.health.fail(err)
			}
		}
		return nil
	})
}

func (c *compactor) warnOfSpace() {
	if time.Since(c.warned) >= compactionRetry {
		c.warned = time.Now()
		c.options.Log.Warn("postponed compacting the archive; free some disk space", "free_bytes", c.disk.freeBytes())
	}
}

// compactOnce performs the most urgent step that fits on the disk, if any is due.
func (c *compactor) compactOnce(ctx context.Context) (worked bool, err error) {
	free := c.disk.freeBytes()
	writeBudget := (free - min(free, c.options.LogReserveBytes)) / 4
	for _, g := range c.catalog.list() {
		// A large generation 0 shrinks by row cleanup first.
		if g.awaitsSealing() || (g.number == 0 && !g.size().reaches(c.catalog.sizeLimit())) {
			switch {
			case c.rebuiltBytes(g) > writeBudget:
				err = errNoSpace
			case c.hasTurn(g):
				return true, c.rebuild(ctx, "archive generation sealed", g)
			default:
				c.catalog.compactionDue.Store(true) // check again at the next call
			}
		}
	}
	if pair := c.overlapping(writeBudget); pair != nil {
		return true, c.rebuild(ctx, "archive generations merged", pair...)
	}
	switch g := c.mostWasteful(); {
	case g == nil:
	case c.rebuiltBytes(g) <= writeBudget:
		return true, c.rebuild(ctx, "archive generation rewritten", g)
	case c.canCleanInPlace(g):
		return true, c.unseal(ctx, g)
	default:
		return false, errNoSpace
	}
	if run := c.mergeable(writeBudget); len(run) > 1 {
		return true, c.rebuild(ctx, "archive generations merged", run...)
	}
	return false, err
}

// hasTurn reports whether the nodes before this one have had time to seal their copies of g.
func (c *compactor) hasTurn(g *generation) bool {
	if g.sealableSince.IsZero() {
		g.sealableSince = time.Now()
	}
	turn := min(time.Duration(g.size().Records)*sealTurnPerRecord, maxSealTurn)
	return time.Since(g.sealableSince) >= time.Duration(c.sealTurn.Load())*turn
}

// garbageShare estimates how much of a sealed generation was obsolete at the last cleanup.
func (c *compactor) garbageShare(g *generation) float64 {
	if g.seal == nil {
		return 0
	}
	return 1 - g.seal.shareOf(g.seal.needed(c.oldest.Extent, 0, endOfTime))
}

func (c *compactor) rebuiltBytes(g *generation) uint64 {
	return databaseBytes + max(g.leastRebuiltBytes, uint64((1-c.garbageShare(g))*float64(g.diskBytes.Load())))
}

// mostWasteful returns the generation with the highest share of garbage, if the sealed generations
// together have too much.
func (c *compactor) mostWasteful() (worst *generation) {
	var garbage, highest float64
	for _, g := range c.catalog.list() {
		share := c.garbageShare(g)
		if garbage += share * float64(g.diskBytes.Load()); share > highest {
			worst, highest = g, share
		}
	}
	tolerated := min(c.catalog.diskBytes()/sealedGarbageShare, c.disk.writeBudget())
	if uint64(garbage) < max(min(c.options.batchRecords(), minGarbageBytes), tolerated) {
		return nil
	}
	return worst
}

// mergeable returns the longest run of small generations that fits into one, if there are too many.
// Nothing is merged during a transfer, because the follower would get some rows twice.
func (c *compactor) mergeable(writeBudget uint64) (longest []*generation) {
	list, target, small := c.catalog.list(), c.catalog.targetSize(mergedShare), 0
	isSmall := func(g *generation) bool { return g.seal != nil && !g.size().plus(g.size()).reaches(target) }
	for start := range list {
		end, size, disk := start, Size{}, uint64(databaseBytes)
		for ; end < len(list) && isSmall(list[end]) && !size.reaches(target); end++ {
			if size, disk = size.plus(list[end].size()), disk+list[end].diskBytes.Load(); disk > writeBudget {
				break
			}
		}
		if small += min(1, end-start); end-start > len(longest) {
			longest = list[start:end]
		}
	}
	if small <= maxSmallGenerations || c.sending.Load() > 0 {
		return nil
	}
	return longest
}
