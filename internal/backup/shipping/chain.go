package shipping

import (
	"cmp"
	"time"

	"github.com/kvonce/kvonce/internal/backup/history"
)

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

// chain is the newest intact base and the log that follows it.
type chain struct {
	base   storedBase
	oldest time.Time // the time of the oldest intact base
	log    span
	// required is an index that the chain must reach, although no segment may show that.
	// requiredBase is the index of the newest base that is known to have existed.
	required, requiredBase uint64
	proven                 uint64 // the last index of the last object that matches this node's log
	// plaintext and ciphertext report whether any object is unencrypted, and whether any is encrypted.
	plaintext, ciphertext bool
	mixedKeys, contested  bool // what the notes say
}

// chainFrom returns a chain without segments.
func chainFrom(bases []storedBase) (c chain) {
	for _, b := range bases {
		if c.requiredBase = b.Index; !b.damaged && !b.lacksPart {
			c.base, c.oldest = b, cmp.Or(c.oldest, b.manifest.Time, b.Time)
		}
	}
	c.log.reach, c.plaintext, c.ciphertext = c.base.Index, !c.base.Encrypted, c.base.Encrypted
	return c
}

// add takes objects in the order of their last index.
func (c *chain) add(o object) {
	if o.origin == own {
		c.proven = o.Last
	}
	switch {
	case o.base != nil || o.Last <= c.base.Index:
	case o.Size == 0:
		c.required = max(c.required, o.Last)
	default:
		c.log.add(o.Segment)
		c.plaintext, c.ciphertext = c.plaintext || !o.Encrypted, c.ciphertext || o.Encrypted
	}
}

func (c *chain) hasBase() bool { return c.base.Index > 0 }

func (c *chain) broken() bool {
	return max(c.log.last.Last, c.required) > c.log.reach || c.requiredBase > c.base.Index
}

func (c *chain) complete() bool { return c.hasBase() && !c.broken() }
