package inbox

import "github.com/kvonce/kvonce/internal/state/cow"

// Usage is the quota usage of a consumer or scope, in memory and in the archive.
type Usage struct {
	// Bytes covers records, results, dead letters and stops.
	Records, Bytes uint64
	// RecordTime and ByteTime are running totals. Each message that finishes adds its retention in
	// milliseconds to RecordTime, and its size times that retention to ByteTime. The growth of each
	// total per millisecond is the steady-state usage at the current message rate. The totals are
	// not replicated, and restart from 0 when a snapshot is loaded.
	RecordTime, ByteTime float64
	// InProgress, Released and Uncertain count the records in those states. Letters counts the dead
	// letters.
	InProgress, Released, Uncertain, Letters uint64
	// Stopped counts the stopped messages.
	Stopped uint64
	// MemoryBytes is the part of Bytes that counts against [Limits.MemoryBytes]. Entities counts
	// the entities that are tracked for message ordering.
	MemoryBytes, Entities uint64
}

func (u Usage) empty() bool { return u.Bytes == 0 && u.Entities == 0 }

func (u *Usage) add(delta Usage) {
	u.Records += delta.Records
	u.Bytes += delta.Bytes
	u.RecordTime += delta.RecordTime
	u.ByteTime += delta.ByteTime
	u.InProgress += delta.InProgress
	u.Released += delta.Released
	u.Uncertain += delta.Uncertain
	u.Letters += delta.Letters
	u.Stopped += delta.Stopped
	u.MemoryBytes += delta.MemoryBytes
	u.Entities += delta.Entities
}

type consumerUsage struct {
	ConsumerKey
	Usage
}

func newUsages() cow.Index[consumerUsage] {
	return cow.NewIndex(func(a, b consumerUsage) bool { return a.ConsumerKey.less(b.ConsumerKey) })
}

// ScopeUsage returns the usage of all consumers in a scope.
func (b *Inbox) ScopeUsage(s Scope) Usage { return b.scopes[s] }

// ConsumerUsage returns the usage of one consumer.
func (b *Inbox) ConsumerUsage(k ConsumerKey) Usage {
	if b.hasRecentUsage(k) {
		return b.recentUsage.Usage
	}
	u, _ := b.usages.Get(consumerUsage{ConsumerKey: k})
	return u.Usage
}

// Usages calls f for each consumer that has records or dead letters, until f returns false.
func (b *Inbox) Usages(f func(ConsumerKey, Usage) bool) {
	b.usages.Ascend(consumerUsage{}, func(u consumerUsage) bool {
		if b.hasRecentUsage(u.ConsumerKey) {
			u = b.recentUsage
		}
		return u.Bytes == 0 || f(u.ConsumerKey, u.Usage)
	})
}

func (b *Inbox) hasRecentUsage(k ConsumerKey) bool {
	return b.recentUsage.ConsumerKey == k && !b.recentUsage.empty()
}

// Bytes returns the size that counts against [Limits.Bytes].
func (b *Inbox) Bytes() uint64 { return b.bytes }

// MemoryBytes returns the size that counts against [Limits.MemoryBytes].
func (b *Inbox) MemoryBytes() uint64 { return b.bytes - b.finishedBytes }

func (b *Inbox) recordCount() uint64 {
	return b.scopes[ScopeUser].Records + b.scopes[ScopeHTTP].Records
}

// account adds the given numbers of records and bytes to the totals. The numbers may be negative.
func (b *Inbox) account(q Queue, records, bytes int64) {
	b.addUsage(q.ConsumerKey, b.tally(q, records, bytes))
}

// tally is like account, but leaves it to the caller to pass the result to addUsage.
func (b *Inbox) tally(q Queue, records, bytes int64) Usage {
	b.bytes += uint64(bytes)
	b.counts[q.State] += uint64(records)
	delta := Usage{Records: uint64(records), Bytes: uint64(bytes)}
	if q.State.finished() {
		b.finishedBytes += delta.Bytes
	} else {
		delta.MemoryBytes = delta.Bytes
	}
	switch q.State {
	case InProgress:
		delta.InProgress = delta.Records
	case Released:
		delta.Released = delta.Records
	case Uncertain:
		delta.Uncertain = delta.Records
	}
	return delta
}

// accountLetter adds a dead letter to the totals, or subtracts it if count is -1.
func (b *Inbox) accountLetter(d *DeadLetter, count int64) {
	bytes := uint64(count) * d.size()
	b.bytes += bytes
	b.addUsage(d.ConsumerKey, Usage{Letters: uint64(count), Bytes: bytes, MemoryBytes: bytes})
}

// accountStop adds a stop to the totals, or subtracts it if count is -1.
func (b *Inbox) accountStop(s *StopRecord, count int64) {
	bytes := uint64(count) * s.size()
	b.bytes += bytes
	b.addUsage(s.ConsumerKey, Usage{Stopped: uint64(count), Bytes: bytes, MemoryBytes: bytes})
}

// accountEntity adds an entity to the totals, or subtracts it if count is -1.
func (b *Inbox) accountEntity(e *Entity, count int64) {
	b.addUsage(e.ConsumerKey, Usage{Entities: uint64(count)})
}

func (b *Inbox) addUsage(k ConsumerKey, delta Usage) {
	b.scopes[k.Scope].add(delta)
	if !b.hasRecentUsage(k) {
		b.switchRecentUsage(k)
	}
	if b.recentUsage.add(delta); b.recentUsage.empty() {
		b.usages.Remove(b.recentUsage)
	}
}

// switchRecentUsage writes recentUsage back to the index, and loads another consumer's usage. The
// messages of a batch share a consumer, so most of them need not touch the index.
func (b *Inbox) switchRecentUsage(k ConsumerKey) {
	if !b.recentUsage.empty() {
		b.usages.Add(b.recentUsage)
	}
	if b.recentUsage = (consumerUsage{k, b.ConsumerUsage(k)}); b.recentUsage.empty() {
		b.usages.Add(b.recentUsage) // so that Usages finds the new consumer
	}
}

// retentionUsage returns the Usage.RecordTime and Usage.ByteTime of a message that has just finished.
func (b *Inbox) retentionUsage(r *Record) Usage {
	retention := float64(b.retentionFor(r.ConsumerKey, KindRecord))
	result := uint64(len(r.Result) + len(r.Response))
	return Usage{RecordTime: retention,
		ByteTime: float64(r.size()-result)*retention + float64(result)*float64(b.retentionFor(r.ConsumerKey, KindResult))}
}
