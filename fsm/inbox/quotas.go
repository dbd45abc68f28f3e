package inbox

import (
	"math"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

// quota pairs a limit with the usage that a call would cause. The quota's name is stored in
// responses.
type quota struct {
	name        string
	used, limit uint64
}

// exceeded returns a Problem if the quota is enabled and exceeded.
func exceeded(q quota) *Problem {
	if q.limit > 0 && q.used > q.limit {
		return &Problem{Full, q.limit, q.name}
	}
	return nil
}

// checkRecordQuotas rejects a new record that would exceed a record quota.
func (x *call) checkRecordQuotas() *Problem {
	switch {
	case x.b.recordCount() >= x.lim.Records:
		return &Problem{Full, x.lim.Records, "inbox_records"}
	case x.Scope == ScopeHTTP:
		return exceeded(quota{"http_key_records", x.b.scopes[ScopeHTTP].Records + 1, x.lim.HTTPRecords})
	case x.lim.ConsumerRecords == 0:
		return nil
	}
	return exceeded(quota{"inbox_consumer_records", x.b.ConsumerUsage(x.ConsumerKey).Records + 1, x.lim.ConsumerRecords})
}

// checkByteQuotas rejects a call that would grow the inbox beyond a byte quota. The resident
// argument is true if the added bytes cannot be archived.
func (x *call) checkByteQuotas(growth uint64, resident bool) *Problem {
	if x.b.bytes+growth > x.lim.Bytes {
		return &Problem{Full, x.lim.Bytes, "inbox_bytes"}
	}
	var own quota
	if x.Scope == ScopeHTTP {
		own = quota{"http_key_bytes", x.b.scopes[ScopeHTTP].Bytes + growth, x.lim.HTTPBytes}
	} else if x.lim.ConsumerBytes > 0 {
		own = quota{"inbox_consumer_bytes", x.b.ConsumerUsage(x.ConsumerKey).Bytes + growth, x.lim.ConsumerBytes}
	}
	if p := exceeded(own); p != nil || !resident || x.lim.MemoryBytes == 0 {
		return p
	}
	memory := quota{"inbox_memory_bytes", x.b.MemoryBytes() + growth, x.lim.MemoryBytes}
	return x.checkShared(memory, func(u Usage) uint64 { return u.MemoryBytes + growth })
}

// checkLetterQuota rejects a new dead letter that would exceed the quota for their number.
func (x *call) checkLetterQuota() *Problem {
	letters := quota{"inbox_dead_letters", uint64(x.b.letters.Len()) + 1, x.lim.Letters}
	return x.checkShared(letters, func(u Usage) uint64 { return u.Letters + 1 })
}

// checkEntityQuota rejects a new entity that would exceed the quota for their number.
func (x *call) checkEntityQuota() *Problem {
	entities := quota{"inbox_entities", uint64(x.b.entities.Len()) + 1, x.lim.Entities}
	return x.checkShared(entities, func(u Usage) uint64 { return u.Entities + 1 })
}

// checkShared checks a quota that has no per-consumer setting. The own function returns the
// consumer's part of q.used.
func (x *call) checkShared(q quota, own func(Usage) uint64) *Problem {
	if q.used > q.limit {
		return &Problem{Full, q.limit, q.name}
	}
	if !x.lim.Shares {
		return nil
	}
	used := own(x.b.ConsumerUsage(x.ConsumerKey))
	available := q.limit - (q.used - used)
	if share := inboxlimits.Share(available); used > share {
		return &Problem{Full, share, DetailShareOf + q.name}
	}
	return nil
}

// Demand compares what an import needs of a quota with what its consumer may still use.
type Demand struct {
	Quota        string
	Needed, Free uint64
}

// Demands returns the demand on each quota if a consumer's usage grew by the given amount.
func (b *Inbox) Demands(lim *Limits, c ConsumerKey, growth Usage) [9]Demand {
	own := b.ConsumerUsage(c)
	var newConsumers uint64
	if _, known := b.Consumer(c); !known {
		newConsumers = 1
	}
	shared := func(limit, used, own uint64) uint64 {
		if available := free(limit, used-own); lim.Shares && available > 0 {
			return free(inboxlimits.Share(available), own)
		}
		return free(limit, used)
	}
	return [...]Demand{
		{"inbox_records", growth.Records, free(lim.Records, b.recordCount())},
		{"inbox_bytes", growth.Bytes, free(lim.Bytes, b.bytes)},
		{"inbox_consumer_records", growth.Records, free(lim.ConsumerRecords, own.Records)},
		{"inbox_consumer_bytes", growth.Bytes, free(lim.ConsumerBytes, own.Bytes)},
		{"inbox_memory_bytes", growth.MemoryBytes, shared(lim.MemoryBytes, b.MemoryBytes(), own.MemoryBytes)},
		{"inbox_dead_letters", growth.Letters, shared(lim.Letters, uint64(b.letters.Len()), own.Letters)},
		{"inbox_entities", growth.Entities, shared(lim.Entities, uint64(b.entities.Len()), own.Entities)},
		{DetailStops, growth.Stopped, free(MaxStops, uint64(b.stops.Len()))},
		{"inbox_consumers", newConsumers, free(lim.Consumers, uint64(b.consumers.Len()))},
	}
}

// free returns what is left of a quota. A limit of 0 means none.
func free(limit, used uint64) uint64 {
	if limit == 0 {
		return math.MaxUint64
	}
	return limit - min(limit, used)
}
