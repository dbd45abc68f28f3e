package archive

import (
	"context"
	"errors"
	"syscall"
	"time"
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
)

var errNoSpace = errors.New("the disk lacks free space")

func (s *pebbleStore) Compact(ctx context.Context) error {
	if !s.usesGenerations() || !s.compactionDue.Swap(false) && time.Since(s.compacted) < compactionRetry {
		return nil
	}
	s.compacted = time.Now()
	return s.supervise(func() error {
		s.discardIncoming(abandonedAfter)
		for steps := len(s.list()); steps > 0 && time.Since(s.compacted) < compactionTurn; steps-- {
			worked, err := s.compactOnce(ctx)
			switch {
			case s.Err() == nil && (errors.Is(err, errNoSpace) || errors.Is(err, syscall.ENOSPC)):
				s.warnOfSpace()
				return nil
			case ctx.Err() != nil, errors.Is(err, ErrClosed):
				return err
			case err != nil || !worked:
				return s.fail(err)
			}
		}
		return nil
	})
}

func (s *pebbleStore) warnOfSpace() {
	if time.Since(s.warned) >= compactionRetry {
		s.warned = time.Now()
		s.options.Log.Warn("postponed compacting the archive; free some disk space", "free_bytes", s.freeBytes())
	}
}

// compactOnce performs the most urgent step that fits on the disk, if any is due.
func (s *pebbleStore) compactOnce(ctx context.Context) (worked bool, err error) {
	free := s.freeBytes()
	room := (free - min(free, s.options.LogReserveBytes)) / 4
	for _, g := range s.list() {
		// A large generation 0 shrinks by row cleanup first.
		if g.awaitsSealing() || g.number == 0 && !g.size().reaches(s.sizeLimit()) {
			if s.rebuiltBytes(g) <= room {
				return true, s.rebuild(ctx, "archive generation sealed", g)
			}
			err = errNoSpace
		}
	}
	if pair := s.overlapping(room); pair != nil {
		return true, s.rebuild(ctx, "archive generations merged", pair...)
	}
	switch g := s.mostWasteful(); {
	case g == nil:
	case s.rebuiltBytes(g) <= room:
		return true, s.rebuild(ctx, "archive generation rewritten", g)
	case s.canCleanInPlace(g):
		return true, s.unseal(ctx, g)
	default:
		return false, errNoSpace
	}
	if run := s.mergeable(room); len(run) > 1 {
		return true, s.rebuild(ctx, "archive generations merged", run...)
	}
	return false, err
}

// garbageShare estimates how much of a sealed generation was obsolete at the last cleanup.
func (s *pebbleStore) garbageShare(g *generation) float64 {
	if g.seal == nil {
		return 0
	}
	return 1 - g.seal.shareOf(g.seal.needed(s.oldest.Extent, 0, endOfTime))
}

func (s *pebbleStore) rebuiltBytes(g *generation) uint64 {
	return databaseBytes + max(g.leastRebuiltBytes, uint64((1-s.garbageShare(g))*float64(g.diskBytes.Load())))
}

// mostWasteful returns the generation with the highest share of garbage, if the sealed generations
// together have too much.
func (s *pebbleStore) mostWasteful() (worst *generation) {
	var garbage, highest float64
	for _, g := range s.list() {
		share := s.garbageShare(g)
		if garbage += share * float64(g.diskBytes.Load()); share > highest {
			worst, highest = g, share
		}
	}
	if uint64(garbage) < max(min(s.batchRecords(), minGarbageBytes), min(s.DiskBytes()/sealedGarbageShare, s.room())) {
		return nil
	}
	return worst
}

// mergeable returns the longest run of small generations that fits into one, if there are too many.
// Nothing is merged during a transfer, because the follower would get some rows twice.
func (s *pebbleStore) mergeable(room uint64) (longest []*generation) {
	list, target, small := s.list(), s.targetSize(mergedShare), 0
	isSmall := func(g *generation) bool { return g.seal != nil && !g.size().plus(g.size()).reaches(target) }
	for start := range list {
		end, size, disk := start, Size{}, uint64(databaseBytes)
		for ; end < len(list) && isSmall(list[end]) && !size.reaches(target); end++ {
			if size, disk = size.plus(list[end].size()), disk+list[end].diskBytes.Load(); disk > room {
				break
			}
		}
		if small += min(1, end-start); end-start > len(longest) {
			longest = list[start:end]
		}
	}
	if small <= maxSmallGenerations || s.sending.Load() > 0 {
		return nil
	}
	return longest
}
