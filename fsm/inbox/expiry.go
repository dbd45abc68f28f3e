package inbox

import "github.com/kvonce/kvonce/internal/state/cow"

// lanes lists the valid values of expiryItem.kind.
var lanes = [...]byte{KindRecord, KindResult, KindExternal, KindEntity, KindDeadLetter,
	laneCompleted, laneStale, laneArchivedResult}

// expiryItem identifies an item in an expiry queue. The item's deadline is its base time plus its
// consumer's retention period. The period is not stored here, so changing it does not require
// updating the queued items.
type expiryItem struct {
	ConsumerKey
	kind byte   // the item's lane, or 0 if the item never expires
	base uint64 // cluster time in milliseconds
	// id is the message key or entity name. For a dead letter, sub is the fingerprint.
	id, sub string
}

// laneLess orders items by kind and consumer only, so an index that uses it holds one item per
// consumer and lane.
func (a expiryItem) laneLess(b expiryItem) bool {
	return a.kind < b.kind || (a.kind == b.kind && a.ConsumerKey.less(b.ConsumerKey))
}

// less orders the items within one expiry queue.
func (a expiryItem) less(b expiryItem) bool {
	switch {
	case a.ConsumerKey != b.ConsumerKey:
		return a.ConsumerKey.less(b.ConsumerKey)
	case a.base != b.base:
		return a.base < b.base
	case a.id != b.id:
		return a.id < b.id
	}
	return a.sub < b.sub
}

// expiryQueues holds the items that are waiting to expire, in one index per kind. Separate indexes
// keep most insertions and removals near the end of an index, where they are cheap.
type expiryQueues struct {
	messages [KindExternal - KindRecord + 1]cow.Index[*Record]
	entities cow.Index[*Entity]
	letters  cow.Index[*DeadLetter]
}

func newExpiryQueues() (q expiryQueues) {
	for i := range q.messages {
		q.messages[i] = cow.NewIndex((*Record).expiresBefore)
	}
	q.entities = cow.NewIndex(func(a, b *Entity) bool { return a.expiry().less(b.expiry()) })
	q.letters = cow.NewIndex(func(a, b *DeadLetter) bool { return a.expiry().less(b.expiry()) })
	return q
}

// of returns the expiry queue of message records for the given expiry kind.
func (q *expiryQueues) of(kind byte) cow.Index[*Record] { return q.messages[kind-KindRecord] }

// Copy returns an independent copy of the queues in O(1).
func (q *expiryQueues) Copy() (c expiryQueues) {
	for i := range q.messages {
		c.messages[i] = q.messages[i].Copy()
	}
	c.entities, c.letters = q.entities.Copy(), q.letters.Copy()
	return c
}

// head holds the deadline of the first item in one of a consumer's lanes.
type head struct {
	deadline uint64
	kind     byte // see dueKind
	ConsumerKey
	lane byte // the item's expiryItem.kind
}

func (a head) less(b head) bool {
	switch {
	case a.deadline != b.deadline:
		return a.deadline < b.deadline
	case a.kind != b.kind:
		return a.kind < b.kind
	case a.ConsumerKey != b.ConsumerKey:
		return a.ConsumerKey.less(b.ConsumerKey)
	}
	return a.lane < b.lane
}

// nextExpiry returns the kind of the record's next expiry event, or 0 if it has none, and the
// cluster time from which the event's delay is measured. If the record has a result, the result
// expires first.
func (r *Record) nextExpiry() (kind byte, base uint64) {
	switch {
	case r.State == Uncertain && r.Lease == 0: // the message stays until an operator resolves it
		return 0, 0
	// Cluster time must advance until the lease ends, so that an operator can resolve the message.
	case r.State == Uncertain:
		return KindExternal, r.Lease
	case r.hasResult():
		return KindResult, r.Since
	case r.State.terminal():
		return KindRecord, r.Since
	case r.External: // a message with external work is never dropped; it becomes finished or uncertain
		return KindExternal, max(r.Lease, r.FirstTime+r.IdempotencyWindow)
	case r.State == InProgress:
		return KindRecord, r.Lease
	}
	return KindRecord, r.Since
}

// expiresBefore reports whether r comes before o in their expiry queue.
func (r *Record) expiresBefore(o *Record) bool {
	if r.ConsumerKey != o.ConsumerKey {
		return r.ConsumerKey.less(o.ConsumerKey)
	}
	_, a := r.nextExpiry()
	_, b := o.nextExpiry()
	return a < b || (a == b && r.Message < o.Message)
}

func (r *Record) expiry() expiryItem {
	kind, base := r.nextExpiry()
	return expiryItem{r.ConsumerKey, kind, base, r.Message, ""}
}

func (e *Entity) expiry() expiryItem {
	return expiryItem{e.ConsumerKey, KindEntity, e.Since, e.Entity, ""}
}

func (d *DeadLetter) expiry() expiryItem {
	return expiryItem{d.ConsumerKey, KindDeadLetter, d.RedrivenAt, d.Message, d.Fingerprint}
}

// retentionFor returns the delay between an item's base time and its expiry, for the given consumer
// and kind of item.
func (b *Inbox) retentionFor(c ConsumerKey, kind byte) uint64 {
	consumer, ok := b.consumer(c)
	if !ok {
		return 0
	}
	switch kind {
	case KindRecord, KindDeadLetter:
		return consumer.Retention
	case KindResult:
		return consumer.ResultRetention
	case KindEntity:
		return consumer.EntityRetention
	}
	return 0
}

// first returns the item with the earliest base time in a consumer's lane.
func (b *Inbox) first(c ConsumerKey, kind byte) (expiryItem, bool) {
	return b.firsts.Get(expiryItem{ConsumerKey: c, kind: kind})
}

// eachFirst calls f for the first item in each of a consumer's lanes.
func (b *Inbox) eachFirst(c ConsumerKey, f func(expiryItem)) {
	for _, kind := range lanes {
		if w, ok := b.first(c, kind); ok {
			f(w)
		}
	}
}

// headOf returns the head for w, which must be the first item of its lane.
func (b *Inbox) headOf(w expiryItem) head {
	kind := b.dueKind(w)
	return head{w.base + b.retentionFor(w.ConsumerKey, kind), kind, w.ConsumerKey, w.kind}
}

// enqueue adds x to an expiry queue, and dequeue removes it. Both keep Inbox.firsts and Inbox.heads
// up to date.
func enqueue[T interface{ expiry() expiryItem }](b *Inbox, queue cow.Index[T], x T) {
	queue.Add(x)
	w := x.expiry()
	first, ok := b.first(w.ConsumerKey, w.kind)
	switch {
	case !ok:
		b.addFirst(w)
	case w.less(first):
		b.replaceFirst(first, w)
	}
}

func dequeue[T interface{ expiry() expiryItem }](b *Inbox, queue cow.Index[T], x T) {
	queue.Remove(x)
	w := x.expiry()
	if first, _ := b.first(w.ConsumerKey, w.kind); first != w {
		return
	}
	if next, ok := queue.Ceiling(x); ok && next.expiry().ConsumerKey == w.ConsumerKey {
		b.replaceFirst(w, next.expiry())
		return
	}
	b.removeFirst(w)
}

func (b *Inbox) addFirst(w expiryItem) {
	b.firsts.Add(w)
	b.heads.Add(b.headOf(w))
}

func (b *Inbox) removeFirst(w expiryItem) {
	b.firsts.Remove(w)
	b.heads.Remove(b.headOf(w))
}

// replaceFirst installs next as the first item of its lane. Items from the same log entry share a
// deadline, so the lane's head is updated only if the base time changes.
func (b *Inbox) replaceFirst(old, next expiryItem) {
	b.firsts.Add(next)
	if old.base != next.base {
		b.heads.Remove(b.headOf(old))
		b.heads.Add(b.headOf(next))
	}
}

// NextDue returns the earliest deadline of any item. That deadline may be in the future. It ignores
// the tail, whose records are never due; see [Inbox.TailLen].
func (b *Inbox) NextDue() (deadline uint64, ok bool) {
	h, ok := b.heads.Min()
	return h.deadline, ok
}

// DueKind returns the kind of the item with the earliest deadline.
func (b *Inbox) DueKind() byte {
	h, _ := b.heads.Min()
	return h.kind
}

// RemoveDue expires the item with the earliest deadline. Depending on the item, it does one of the
// following:
//   - It deletes a message record, a result, an entity or a redriven dead letter.
//   - It marks a message as uncertain because its external work can no longer be retried.
//   - It ends the lease on an uncertain message.
func (b *Inbox) RemoveDue(now uint64) {
	h, _ := b.heads.Min()
	b.expire(h, &run{now: now, maxItems: 1})
}

// expire expires the item for h, which must be the earliest head of its consumer. If the item is
// archived, the rest of its run expires too.
func (b *Inbox) expire(h head, x *run) {
	w, ok := b.dueItem(h)
	if !ok {
		return
	}
	key := Key{w.ConsumerKey, w.id}
	switch w.kind {
	case KindRecord:
		b.removeRecord(key)
	case KindResult:
		b.dropResult(key, h.kind, x.now)
	case laneCompleted:
		b.removeArchived(Queue{w.ConsumerKey, Completed}, x)
	case laneStale:
		b.removeArchived(Queue{w.ConsumerKey, Stale}, x)
	case laneArchivedResult:
		b.dropArchivedResults(w.ConsumerKey, x)
	case KindExternal:
		b.changeRecord(key, func(r *Record) { r.expireAsUncertain(x.now) })
	case KindEntity:
		old, _ := b.entities.Delete(entityKey{w.ConsumerKey, w.id})
		dequeue(b, b.expiring.entities, old)
		b.accountEntity(old, -1)
	case KindDeadLetter:
		b.removeLetter(letterKey{key, w.sub})
	}
	b.dropConsumerIfUnused(w.ConsumerKey)
}

// dropResult drops the result of an in-memory record, or removes the whole record if the due
// argument is KindRecord. Until ExpireInOrder is called, an overdue record is removed together with
// its result, even if older records remain.
func (b *Inbox) dropResult(k Key, due byte, now uint64) {
	r, ok := b.records.Get(k)
	switch {
	case !ok:
	case due == KindRecord, !b.inOrder && r.Since+b.retentionFor(k.ConsumerKey, KindRecord) <= now:
		b.removeRecord(k)
	default:
		b.setRecord(r.WithoutResult())
	}
}

func (r *Record) expireAsUncertain(now uint64) {
	if r.State != Uncertain {
		r.State, r.Since = Uncertain, now
	}
	r.Lease = 0
}

func (b *Inbox) changeRecord(k Key, change func(*Record)) {
	if old, ok := b.records.Get(k); ok {
		next := *old
		change(&next)
		b.setRecord(&next)
	}
}
