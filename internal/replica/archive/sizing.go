package archive

import (
	"cmp"
	"time"
)

const (
	// A generation holds at most 1/quotaShare of the quotas, so a full inbox has about that many.
	quotaShare = 32
	// Below that limit, generations are a share of the archive. That bounds the garbage in the oldest
	// one, so that an inbox with one retention never needs a rewrite.
	openShare, mergedShare = 16, 8
	minOpenBatches         = 10
	maxOpenTime            = uint64(24 * time.Hour / time.Millisecond)
)

var (
	// An open generation is small, because its filter is rebuilt at startup, its index is compacted
	// repeatedly, and its rows are transferred one by one.
	maxOpen   = Size{4_000_000, 2 << 30}
	maxSealed = Size{64_000_000, 32 << 30}
)

func (a Size) plus(b Size) Size { return Size{a.Records + b.Records, a.Bytes + b.Bytes} }

func (a Size) reaches(limit Size) bool { return a.Records >= limit.Records || a.Bytes >= limit.Bytes }

func (s *pebbleStore) UseGenerations(quota Size) { s.catalog.quota.Store(&quota) }

func (c *catalog) usesGenerations() bool { return c.quota.Load() != nil || c.hasCatalogFile.Load() }

func (o *Options) batchRecords() uint64 { return cmp.Or(o.BatchRecords, BatchRecords) }

// sizeLimit returns the size of a full generation.
func (c *catalog) sizeLimit() Size {
	quota := c.quota.Load()
	if quota == nil {
		return maxOpen
	}
	return Size{min(max(quota.Records/quotaShare, c.options.batchRecords()), maxSealed.Records),
		min(max(quota.Bytes/quotaShare, rowTableBytes), maxSealed.Bytes)}
}

// targetSize returns the size for a generation that should be 1/share of the archive.
func (c *catalog) targetSize(share uint64) Size {
	var stored uint64
	for _, g := range c.list() {
		stored += g.size().Records
	}
	limit := c.sizeLimit()
	limit.Records = min(limit.Records, max(stored/share, minOpenBatches*c.options.batchRecords()))
	return limit
}

func (c *catalog) openCapacity() uint64 {
	return min(c.targetSize(openShare).Records, maxOpen.Records)
}

// isFull reports whether an open generation must close at the given cluster time.
func (c *catalog) isFull(st *status, now uint64) bool {
	limit := c.sizeLimit()
	return st.size.reaches(Size{min(st.capacity, limit.Records), min(limit.Bytes, maxOpen.Bytes)}) ||
		now >= st.since+maxOpenTime
}
