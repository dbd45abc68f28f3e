package shipping

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// listTimeout is how long the store may take for one page of a listing.
const listTimeout = 20 * time.Second

// span summarizes segments, which must be added in the order of their last index.
type span struct {
	firstEnd uint64          // the last index of the first segment; only listFrom sets it
	reach    uint64          // the last index before the first gap
	last     history.Segment // the segment that ends last, or zero
}

func (s *span) empty() bool { return s.last.Last == 0 }

// add continues past a gap, because a later segment may begin earlier and cover it.
func (s *span) add(segment history.Segment) {
	if segment.First <= s.reach+1 {
		s.reach = max(s.reach, segment.Last)
	}
	s.last = segment
}

// chain is the newest base and the log that follows it.
type chain struct {
	base history.Base
	log  span
	// required is an index that the chain must reach, although no segment may show that.
	required uint64
}

func (c *chain) hasBase() bool { return c.base.Index > 0 }

func (c *chain) broken() bool { return max(c.log.last.Last, c.required) > c.log.reach }

// survey returns the chain as it is now. While the base is the same, it lists only the segments
// that c does not cover.
func (c chain) survey(ctx context.Context, h *history.History) (chain, error) {
	ctx, stall := withStallTimer(ctx, listTimeout)
	defer stall.Close()
	bases, err := h.Bases(ctx)
	if err != nil || len(bases) == 0 {
		return chain{}, err
	}
	if newest := bases[len(bases)-1]; newest.Name != c.base.Name {
		c.base, c.log.reach = newest, newest.Index
	}
	c.log.last = history.Segment{}
	for segment, err := range h.Segments(ctx, c.log.reach) {
		if err != nil {
			return chain{}, err
		}
		c.log.add(segment)
		stall.Restart()
	}
	return c, nil
}
