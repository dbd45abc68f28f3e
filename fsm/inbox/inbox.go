package inbox

import "github.com/kvonce/kvonce/internal/state/cow"

// Inbox holds message records, entities, dead letters and consumers. Create one with [New].
type Inbox struct {
	fence     uint64 // last fencing token issued
	records   cow.HashTable[Key, *Record]
	entities  cow.Table[entityKey, *Entity]
	letters   cow.Table[letterKey, *DeadLetter]
	consumers cow.Table[ConsumerKey, *Consumer]
	pauses    cow.Table[pauseMark, pauseMark]
	stops     cow.Table[Key, *StopRecord]
	tail      *tail // a pointer keeps the exported type comparable
	pinning   bool  // see PinEntities

	// These fields describe the finished records that are not in memory.
	archive      Archive
	extent       Extent
	inOrder      bool       // see ExpireInOrder
	ahead        *readAhead // nil until an archived record expires
	expiredBytes uint64

	// The following fields are derived from the tables and the extent.
	byState        cow.Index[*Record] // ordered by consumer, state and age
	entityLeases   cow.Index[*Record] // granted messages that have an entity
	pins           cow.Index[entityPins]
	expiring       expiryQueues
	firsts         cow.Index[expiryItem] // first item of each consumer and lane
	heads          cow.Index[head]       // deadlines of the items in the firsts index, earliest first
	bytes          uint64
	counts         [numStates]uint64
	usages         cow.Index[consumerUsage]
	recentUsage    consumerUsage // unless empty, it supersedes its consumer's element of usages
	scopes         [numScopes]Usage
	finishedBytes  uint64
	latest         finishedTotal
	retried        int       // the number of dead letters with Retried set
	waitingLetters uint64    // the number of dead letters that wait for an operator
	lastLoaded     Key       // the last KindRecord of a snapshot, to check their order
	cachedConsumer *Consumer // most recently used consumer, or nil
}

// finishedTotal is the total size of the in-memory records that share the most recent finish time.
// While cluster time is still at that millisecond, none of these records can have expired or been
// archived, so all replicas agree on the size. Replicas must agree, because the size can cause
// cluster time to advance.
type finishedTotal struct{ since, bytes uint64 }

// older orders records by consumer, state and age, for the byState index. That index omits records
// that have a result, which is the common case, because the KindResult expiry queue already holds
// them in this order.
func (r *Record) older(o *Record) bool {
	switch {
	case r.ConsumerKey != o.ConsumerKey:
		return r.ConsumerKey.less(o.ConsumerKey)
	case r.State != o.State:
		return r.State < o.State
	case r.Since != o.Since:
		return r.Since < o.Since
	}
	return r.Message < o.Message
}

// New returns an empty inbox.
func New() *Inbox {
	return &Inbox{
		tail:      &tail{},
		records:   cow.NewHashTable(KindRecord, func(r *Record) Key { return r.Key }, Key.hash),
		entities:  cow.NewTable[entityKey, *Entity](KindEntity, entityKey.less),
		letters:   cow.NewTable[letterKey, *DeadLetter](KindDeadLetter, letterKey.less),
		consumers: cow.NewTable[ConsumerKey, *Consumer](KindConsumer, ConsumerKey.less),
		pauses:    newPauses(),
		stops:     cow.NewTable[Key, *StopRecord](KindStop, func(a, b Key) bool { return a.less(&b) }),
		extent:    NewExtent(),
		usages:    newUsages(),
		byState:   cow.NewIndex((*Record).older),
		expiring:  newExpiryQueues(),
		firsts:    cow.NewIndex(expiryItem.laneLess),
		heads:     cow.NewIndex(head.less),

		entityLeases: cow.NewIndex((*Record).leasedBefore),
		pins:         cow.NewIndex(entityPins.less),
	}
}

// Copy returns an independent copy of the inbox in O(1).
func (b *Inbox) Copy() *Inbox {
	c := *b
	c.records, c.entities, c.letters, c.consumers = b.records.Copy(), b.entities.Copy(), b.letters.Copy(), b.consumers.Copy()
	c.byState, c.expiring, c.firsts, c.heads = b.byState.Copy(), b.expiring.Copy(), b.firsts.Copy(), b.heads.Copy()
	c.pauses, c.usages, c.extent = b.pauses.Copy(), b.usages.Copy(), b.extent.copy()
	c.stops, c.entityLeases, c.pins = b.stops.Copy(), b.entityLeases.Copy(), b.pins.Copy()
	c.tail, c.ahead = b.tail.copy(), nil
	return &c
}

// Digest returns the sum of the hashes of all records. It is 0 for an inbox that was never used.
func (b *Inbox) Digest() uint64 {
	sum := b.records.Sum() + b.extent.sum + b.entities.Sum() + b.letters.Sum() + b.consumers.Sum() +
		b.pauses.Sum() + b.stops.Sum() + b.tail.sum
	if b.fence != 0 {
		sum += cow.Hash(KindFence, counter(b.fence).Append(nil))
	}
	return sum
}

// Fence returns the last fencing token issued.
func (b *Inbox) Fence() uint64 { return b.fence }

// SetFence ensures that the next fencing token is greater than n. The value of n must be at least
// [Inbox.Fence].
func (b *Inbox) SetFence(n uint64) { b.fence = n }

// Change is the pending state change of a Decision. The zero Change does nothing.
type Change struct {
	record       *Record
	entity       *Entity
	letter       *DeadLetter
	conflict     *DeadLetter    // a second dead letter of the same key
	closed       *[]*DeadLetter // further ones, written first; a pointer keeps Change comparable
	consumer     *Consumer
	discard      *letterKey
	deleteRecord *Record // a dead record to delete
	stop, unstop *StopRecord
	pause        *pauseChange
	fence        uint64 // new value of the fencing token counter, or 0 if unchanged
	imported     bool   // the record says nothing about the rate of messages
}

// Commit applies a change. The inbox must not have been modified since Decide returned the change.
func (b *Inbox) Commit(c *Change) {
	if c.consumer != nil {
		b.setConsumer(c.consumer)
	}
	if c.fence != 0 {
		b.fence = c.fence
	}
	if c.record != nil {
		b.commitRecord(c.record, c.imported)
	}
	if c.entity != nil {
		b.setEntity(c.entity)
	}
	if c.closed != nil {
		for _, d := range *c.closed {
			b.setLetter(d)
		}
	}
	for _, d := range [...]*DeadLetter{c.letter, c.conflict} {
		if d != nil {
			b.setLetter(d)
		}
	}
	if c.stop != nil {
		b.addStop(c.stop)
	}
	if c.pause != nil {
		b.changePause(*c.pause)
	}
	b.commitRemovals(c)
}

func (b *Inbox) commitRemovals(c *Change) {
	if c.deleteRecord != nil {
		b.removeRecord(c.deleteRecord.Key)
	}
	if c.unstop != nil {
		b.removeStop(c.unstop.Key)
		b.dropConsumerIfUnused(c.unstop.ConsumerKey)
	}
	if c.discard != nil {
		b.removeLetter(*c.discard)
		b.dropConsumerIfUnused(c.discard.ConsumerKey)
	}
	if c.consumer != nil {
		b.dropConsumerIfUnused(c.consumer.ConsumerKey)
	}
}

// commitRecord stores the record from a change. It drops the error text and the crash counts from
// completed and stale records, because the inbox retains very many of them.
func (b *Inbox) commitRecord(r *Record, imported bool) {
	if r.State.finished() {
		r.LastError, r.LostGrants, r.Crashes, r.Alone = "", 0, 0, false
		b.finishRetry(r)
		b.removeStop(r.Key)
		if b.tail.sink != nil {
			b.commitToTail(r, imported)
			return
		}
		b.stopTail() // a copy of the inbox may have inherited records
	}
	b.setRecord(r)
	if r.State.terminal() && !imported {
		b.addUsage(r.ConsumerKey, b.retentionUsage(r))
	}
}

func (b *Inbox) setRecord(r *Record) {
	old, _ := b.records.Set(r)
	b.untrackRecord(old)
	b.trackRecord(r)
}

// trackRecord adds r to the indexes and usage totals. untrackRecord reverses this.
func (b *Inbox) trackRecord(r *Record) {
	b.account(r.Queue(), 1, int64(r.size()))
	b.indexRecord(r)
}

func (b *Inbox) countLatest(r *Record) {
	if r.State.finished() && r.Since >= b.latest.since {
		b.latest.since, b.latest.bytes = r.Since, b.FinishedBytesAt(r.Since)+r.size()
	}
}

// indexRecord adds r to the indexes and totals that cover only in-memory records.
func (b *Inbox) indexRecord(r *Record) {
	b.countLatest(r)
	if !r.hasResult() {
		b.byState.Add(r)
	}
	if r.leasesEntity() {
		b.entityLeases.Add(r)
	}
	if r.pinsEntity() {
		b.pinEntity(r.ConsumerKey, r.Entity)
	}
	if kind, _ := r.nextExpiry(); kind != 0 {
		enqueue(b, b.expiring.of(kind), r)
	}
}

func (b *Inbox) untrackRecord(r *Record) {
	if r == nil {
		return
	}
	b.account(r.Queue(), -1, -int64(r.size()))
	b.unindexRecord(r)
}

// unindexRecord reverses indexRecord.
func (b *Inbox) unindexRecord(r *Record) {
	if r.State.finished() && r.Since == b.latest.since {
		b.latest.bytes -= r.size()
	}
	if !r.hasResult() {
		b.byState.Remove(r)
	}
	if r.leasesEntity() {
		b.entityLeases.Remove(r)
	}
	if r.pinsEntity() {
		b.unpinEntity(r.ConsumerKey, r.Entity)
	}
	if kind, _ := r.nextExpiry(); kind != 0 {
		dequeue(b, b.expiring.of(kind), r)
	}
}

func (b *Inbox) removeRecord(k Key) {
	old, _ := b.records.Delete(k)
	b.untrackRecord(old)
}

func (b *Inbox) setEntity(e *Entity) {
	key := entityKey{e.ConsumerKey, e.Entity}
	old, replaced := b.entities.Set(key, e)
	if !replaced {
		b.accountEntity(e, 1)
	}
	if b.isPinned(key) {
		return
	}
	if replaced {
		dequeue(b, b.expiring.entities, old)
	}
	enqueue(b, b.expiring.entities, e)
}

func (b *Inbox) setLetter(d *DeadLetter) {
	old, _ := b.letters.Set(letterKey{d.Key, d.Fingerprint}, d)
	b.untrackLetter(old)
	b.trackLetter(d)
}

func (b *Inbox) trackLetter(d *DeadLetter) {
	b.accountLetter(d, 1)
	b.pinEntity(d.ConsumerKey, d.Entity)
	if d.Retried {
		b.retried++
	}
	if d.Waiting() {
		b.waitingLetters++
	}
	if d.Redrive != "" {
		enqueue(b, b.expiring.letters, d)
	}
}

func (b *Inbox) untrackLetter(d *DeadLetter) {
	if d == nil {
		return
	}
	b.accountLetter(d, -1)
	b.unpinEntity(d.ConsumerKey, d.Entity)
	if d.Retried {
		b.retried--
	}
	if d.Waiting() {
		b.waitingLetters--
	}
	if d.Redrive != "" {
		dequeue(b, b.expiring.letters, d)
	}
}

func (b *Inbox) removeLetter(k letterKey) {
	old, _ := b.letters.Delete(k)
	b.untrackLetter(old)
}

// setConsumer stores a consumer and updates the deadlines of its items to match its retention
// periods. The cost does not depend on the number of items.
func (b *Inbox) setConsumer(c *Consumer) {
	b.eachFirst(c.ConsumerKey, func(w expiryItem) { b.heads.Remove(b.headOf(w)) })
	b.consumers.Set(c.ConsumerKey, c)
	b.cachedConsumer = c
	b.eachFirst(c.ConsumerKey, func(w expiryItem) { b.heads.Add(b.headOf(w)) })
}

// dropConsumerIfUnused deletes an undeclared consumer once nothing refers to it.
func (b *Inbox) dropConsumerIfUnused(k ConsumerKey) {
	if c, ok := b.consumer(k); ok && !c.Declared && b.unused(k) {
		b.consumers.Delete(k)
		b.cachedConsumer = nil
	}
}

// consumer is like [Inbox.Consumer], but caches the result, because consecutive calls usually name
// the same consumer. Only the goroutine that modifies the inbox may call it.
func (b *Inbox) consumer(k ConsumerKey) (*Consumer, bool) {
	if b.cachedConsumer == nil || b.cachedConsumer.ConsumerKey != k {
		b.cachedConsumer, _ = b.consumers.Get(k)
	}
	return b.cachedConsumer, b.cachedConsumer != nil
}

func (b *Inbox) unused(k ConsumerKey) bool {
	if b.isPauseException(k) {
		return false
	}
	return b.ConsumerUsage(k).empty()
}
