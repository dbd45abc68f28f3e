package inbox

// Get returns the record of a message.
func (b *Inbox) Get(k Key) (*Record, bool) { return b.record(&k) }

// Consumer returns a consumer's retention configuration.
func (b *Inbox) Consumer(k ConsumerKey) (*Consumer, bool) { return b.consumers.Get(k) }

// DeadLetter returns the dead letter for the rejected message with the given key and fingerprint.
func (b *Inbox) DeadLetter(k Key, fingerprint string) (*DeadLetter, bool) {
	return b.letters.Get(letterKey{k, fingerprint})
}

// findEntity returns the record of the last message applied for an entity.
func (b *Inbox) findEntity(k ConsumerKey, entity string) (*Entity, bool) {
	return b.entities.Get(entityKey{k, entity})
}

// Place is a pagination cursor for [Inbox.List].
type Place struct {
	Since   uint64
	Message string
}

// List calls f for each of a consumer's records in state s, oldest first, until f returns false. It
// starts after the given cursor. The zero Place starts at the beginning.
func (b *Inbox) List(c ConsumerKey, s State, after Place, f func(*Record) bool) {
	more := true
	mustRead(b.extent.Scan(b.archive, Queue{c, s}, after.Next(), func(r *Record) bool {
		more = f(r)
		return more
	}))
	if more {
		b.listInMemory(c, s, after, f)
	}
}

func (b *Inbox) listInMemory(c ConsumerKey, s State, after Place, f func(*Record) bool) {
	// A queue's records are either in the tail or in the indexes, never in both.
	for _, r := range b.tail.list(Queue{c, s}, after) {
		if !f(r) {
			return
		}
	}
	for {
		next, ok := b.nextInState(c, s, after)
		if !ok || !f(next) {
			return
		}
		after = Place{next.Since, next.Message}
	}
}

// nextInState returns the consumer's first in-memory record in state s after the cursor. It checks
// two indexes, because completed records with and without a result are indexed separately.
func (b *Inbox) nextInState(c ConsumerKey, s State, after Place) (next *Record, ok bool) {
	from := &Record{Key: Key{c, after.Message + "\x00"}, State: s, Since: after.Since} // smallest key after the cursor
	next, ok = b.byState.Ceiling(from)
	ok = ok && next.ConsumerKey == c && next.State == s
	if s != Completed {
		return next, ok
	}
	if done, found := b.expiring.of(KindResult).Ceiling(from); found && done.ConsumerKey == c && (!ok || done.older(next)) {
		return done, true
	}
	return next, ok
}

// Letters calls f for each of a consumer's dead letters in key order, until f returns false. It
// starts after the given message key and fingerprint.
func (b *Inbox) Letters(c ConsumerKey, message, fingerprint string, f func(*DeadLetter) bool) {
	from := letterKey{Key{c, message}, fingerprint}
	b.letters.Ascend(from, func(d *DeadLetter) bool {
		if d.ConsumerKey != c {
			return false
		}
		return letterKey{d.Key, d.Fingerprint} == from || f(d)
	})
}

// Consumers calls f for each consumer in name order, until f returns false. It starts after the
// given consumer and stays within that consumer's scope.
func (b *Inbox) Consumers(after ConsumerKey, f func(*Consumer) bool) {
	b.consumers.Ascend(after, func(c *Consumer) bool {
		return c.Scope == after.Scope && (c.ConsumerKey == after || f(c))
	})
}

// Stats summarizes the contents of an inbox.
type Stats struct {
	// These fields hold the current usage of the quotas with the same names in Limits.
	Records, Consumers, Entities, Letters, Bytes uint64
	// InProgress, Completed, Released, Uncertain, Stale and Dead count the records by state.
	InProgress, Completed, Released, Uncertain, Stale, Dead uint64
	// Stopped counts the stopped messages, with or without a record.
	Stopped uint64
	// WaitingLetters counts the dead letters for which [DeadLetter.Waiting] is true.
	WaitingLetters uint64
	// Fence is the last fencing token issued.
	Fence uint64
}

// Stats returns a summary of the inbox in O(1).
func (b *Inbox) Stats() Stats {
	return Stats{
		Records: b.recordCount(), Consumers: uint64(b.consumers.Len()), Entities: uint64(b.entities.Len()),
		Letters: uint64(b.letters.Len()), Bytes: b.bytes, Fence: b.fence, Stopped: uint64(b.stops.Len()),
		InProgress: b.counts[InProgress], Completed: b.counts[Completed], Released: b.counts[Released],
		Uncertain: b.counts[Uncertain], Stale: b.counts[Stale], Dead: b.counts[Dead],
		WaitingLetters: b.waitingLetters,
	}
}
