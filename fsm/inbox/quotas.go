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
func (d *decider) checkRecordQuotas() *Problem {
	switch {
	case d.inbox.recordCount() >= d.limits.Records:
		return &Problem{Full, d.limits.Records, "inbox_records"}
	case d.call.Scope == ScopeHTTP:
		return exceeded(quota{"http_key_records", d.inbox.scopes[ScopeHTTP].Records + 1, d.limits.HTTPRecords})
	case d.limits.ConsumerRecords == 0:
		return nil
	}
	usage := d.inbox.ConsumerUsage(d.call.ConsumerKey)
	return exceeded(quota{"inbox_consumer_records", usage.Records + 1, d.limits.ConsumerRecords})
}

// checkByteQuotas rejects a call that would grow the inbox beyond a byte quota. The resident
// argument is true if the added bytes cannot be archived.
func (d *decider) checkByteQuotas(growth uint64, resident bool) *Problem {
	if d.inbox.bytes+growth > d.limits.Bytes {
		return &Problem{Full, d.limits.Bytes, "inbox_bytes"}
	}
	var own quota
	if d.call.Scope == ScopeHTTP {
		own = quota{"http_key_bytes", d.inbox.scopes[ScopeHTTP].Bytes + growth, d.limits.HTTPBytes}
	} else if d.limits.ConsumerBytes > 0 {
		usage := d.inbox.ConsumerUsage(d.call.ConsumerKey)
		own = quota{"inbox_consumer_bytes", usage.Bytes + growth, d.limits.ConsumerBytes}
	}
	if problem := exceeded(own); problem != nil || !resident || d.limits.MemoryBytes == 0 {
		return problem
	}
	memory := quota{"inbox_memory_bytes", d.inbox.MemoryBytes() + growth, d.limits.MemoryBytes}
	return d.checkShared(memory, func(u Usage) uint64 { return u.MemoryBytes + growth })
}

// checkLetterQuota rejects a new dead letter that would exceed the quota for their number.
func (d *decider) checkLetterQuota() *Problem {
	letters := quota{"inbox_dead_letters", uint64(d.inbox.letters.Len()) + 1, d.limits.Letters}
	return d.checkShared(letters, func(u Usage) uint64 { return u.Letters + 1 })
}

// checkEntityQuota rejects a new entity that would exceed the quota for their number.
func (d *decider) checkEntityQuota() *Problem {
	entities := quota{"inbox_entities", uint64(d.inbox.entities.Len()) + 1, d.limits.Entities}
	return d.checkShared(entities, func(u Usage) uint64 { return u.Entities + 1 })
}

// checkShared checks a quota that has no per-consumer setting. The own function returns the
// consumer's part of q.used.
func (d *decider) checkShared(q quota, own func(Usage) uint64) *Problem {
	if q.used > q.limit {
		return &Problem{Full, q.limit, q.name}
	}
	if !d.limits.Shares {
		return nil
	}
	used := own(d.inbox.ConsumerUsage(d.call.ConsumerKey))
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
