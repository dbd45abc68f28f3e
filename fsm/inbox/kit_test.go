package inbox

import (
	"cmp"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// testLimits returns limits that are small enough for hand-written tests to reach.
func testLimits() *Limits {
	return &Limits{Records: 100, Bytes: 100_000, Consumers: 10, Entities: 10, Letters: 10, ResultBytes: 100, PayloadBytes: 8,
		Retention: 1000, HTTPRetention: 500, Lease: 10, MaxLease: 50, MaxSkew: 10}
}

// effect is the simulated outcome of a message's transaction.
type effect struct {
	response string
	fails    bool
}

// apply evaluates and commits a call, as the state machine does. The ran result reports whether the
// transaction's effect was committed.
func apply(b *Inbox, at Moment, lim *Limits, c *Call, e effect) (d Decision, ran bool) {
	d = b.Decide(at, lim, c)
	if d.Problem == nil && d.Run {
		d.Problem = d.Ran(lim, c.Result, []byte(e.response), !e.fails)
	}
	if d.Problem != nil {
		return d, false
	}
	if r := d.Change.record; r != nil {
		if old, ok := b.records.Get(r.Key); ok && old.State.finished() {
			panic("a call replaced a finished record, which the archive requires to be immutable")
		}
	}
	b.Commit(&d.Change)
	return d, d.Run && d.Response.Status == Processed
}

// removeDue removes expired items, up to the given budget, as applying a log entry does.
func removeDue(b *Inbox, now uint64, budget int) (removed int) {
	for ; removed < budget; removed++ {
		if deadline, ok := b.NextDue(); !ok || deadline > now {
			break
		}
		b.RemoveDue(now)
	}
	return removed
}

func records(b *Inbox) (out [][]byte) {
	b.Records(func(kind byte, rec cow.Record) bool {
		out = append(out, rec.Append([]byte{kind}))
		return true
	})
	return out
}

// reload builds a new inbox from the snapshot records of b.
func reload(t require.TestingT, b *Inbox) *Inbox {
	back := New()
	for _, rec := range records(b) {
		require.NoError(t, back.Load(rec[0], rec[1:]))
	}
	return back
}

// checkInvariants recomputes all derived indexes and totals from the records, and compares them
// with the values that the inbox holds.
func checkInvariants(t require.TestingT, b *Inbox) {
	var sum, size, latest uint64
	var waits []expiryItem
	var byState, leased []*Record
	used := map[ConsumerKey]bool{}
	for _, rec := range records(b) {
		sum += cow.Hash(rec[0], rec[1:])
	}
	require.Equal(t, sum, b.Digest(), "the digest isn't the sum of the records (G6)")
	for _, r := range b.sortedRecords(true) {
		require.True(t, r.valid(), "%+v", r)
		byState = append(byState, r)
		if r.State == InProgress && r.Entity != "" {
			leased = append(leased, r)
		}
		size, used[r.ConsumerKey] = size+r.size(), true
		if r.State.finished() && r.Since >= b.latest.since {
			latest += r.size()
		}
		if w := r.expiry(); w.kind != 0 {
			waits = append(waits, w)
		}
	}
	b.entities.Scan(func(e *Entity) bool {
		used[e.ConsumerKey], waits = true, append(waits, e.expiry())
		return true
	})
	retried := 0
	b.letters.Scan(func(d *DeadLetter) bool {
		if d.Retried {
			retried++
		}
		size, used[d.ConsumerKey] = size+d.size(), true
		if d.Redrive != "" {
			waits = append(waits, d.expiry())
		}
		return true
	})
	b.pauses.Scan(func(m pauseMark) bool {
		if m != allConsumers {
			used[m.consumer()] = true
		}
		return true
	})
	b.stops.Scan(func(s *StopRecord) bool {
		r, ok := b.records.Get(s.Key)
		require.False(t, ok && r.State.finished(), "finished message %q is stopped", s.Message)
		size, used[s.ConsumerKey] = size+s.size(), true
		return true
	})
	require.EqualValues(t, b.stops.Len(), b.scopes[ScopeUser].Stopped, "stops")
	var indexed []*Record
	b.entityLeases.Ascend(&Record{}, func(r *Record) bool { indexed = append(indexed, r); return true })
	require.ElementsMatch(t, leased, indexed, "entity leases")
	require.Equal(t, retried, b.retried, "retried dead letters")
	require.Equal(t, size, b.bytes, "bytes")
	require.Equal(t, latest, b.latest.bytes, "bytes finished in the latest millisecond")
	checkLists(t, b, byState)
	checkExpiryQueues(t, b, waits)
	checkConsumerCounts(t, b)
	b.consumers.Scan(func(c *Consumer) bool {
		require.True(t, c.Declared || used[c.ConsumerKey], "undeclared consumer %q is unused but was not deleted", c.Name)
		delete(used, c.ConsumerKey)
		return true
	})
	require.Empty(t, used, "consumers without a record")
}

// checkConsumerCounts compares each consumer's counters with its lists.
func checkConsumerCounts(t require.TestingT, b *Inbox) {
	b.consumers.Scan(func(c *Consumer) bool {
		var listed [numStates]uint64
		var letters uint64
		for s := InProgress; s < numStates; s++ {
			b.List(c.ConsumerKey, s, Place{}, func(*Record) bool { listed[s]++; return true })
		}
		b.letters.Scan(func(d *DeadLetter) bool {
			if d.ConsumerKey == c.ConsumerKey {
				letters++
			}
			return true
		})
		u := b.ConsumerUsage(c.ConsumerKey)
		require.Equal(t, [...]uint64{listed[InProgress], listed[Released], listed[Uncertain], letters},
			[...]uint64{u.InProgress, u.Released, u.Uncertain, u.Letters}, "counts of consumer %q", c.Name)
		return true
	})
}

// order converts a less-than function to a three-way comparison function. The elements must be
// distinct.
func order[E any](less func(x, y E) bool) func(x, y E) int {
	return func(x, y E) int {
		if less(x, y) {
			return -1
		}
		return 1
	}
}

// checkLists checks that List, called for every consumer and state, returns exactly the given
// records.
func checkLists(t require.TestingT, b *Inbox, want []*Record) {
	slices.SortFunc(want, order((*Record).older))
	var got []*Record
	b.consumers.Scan(func(c *Consumer) bool {
		for s := InProgress; s < numStates; s++ {
			b.List(c.ConsumerKey, s, Place{}, func(r *Record) bool {
				got = append(got, r)
				return true
			})
		}
		return true
	})
	require.Equal(t, want, got, "records by state")
}

// checkExpiryQueues checks that the expiry queues and their heads match the given items.
func checkExpiryQueues(t require.TestingT, b *Inbox, want []expiryItem) {
	slices.SortFunc(want, func(x, y expiryItem) int { return cmp.Or(cmp.Compare(x.kind, y.kind), order(expiryItem.less)(x, y)) })
	var got []expiryItem
	for _, queue := range b.expiring.messages {
		got = append(got, inQueue(queue, &Record{})...)
	}
	got = append(got, inQueue(b.expiring.entities, &Entity{})...)
	got = append(got, inQueue(b.expiring.letters, &DeadLetter{})...)
	require.Equal(t, want, got, "expiry queue contents")
	heads := 0
	for i, w := range want {
		if i > 0 && want[i-1].ConsumerKey == w.ConsumerKey && want[i-1].kind == w.kind {
			continue
		}
		heads++
		first, _ := b.first(w.ConsumerKey, w.kind)
		require.Equal(t, w, first, "first item of the lane")
		_, ok := b.heads.Get(head{w.base + b.retentionFor(w.ConsumerKey, w.kind), w.kind, w.ConsumerKey, w.kind})
		require.True(t, ok, "the first item of the lane has no head: %+v", w)
	}
	require.Equal(t, heads, b.heads.Len(), "heads")
}

// inQueue returns all items in an expiry queue. The argument named first must sort before every
// item.
func inQueue[T interface{ expiry() expiryItem }](queue cow.Index[T], first T) (all []expiryItem) {
	queue.Ascend(first, func(x T) bool { all = append(all, x.expiry()); return true })
	return all
}
