package shipping

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica"
)

// quietDelay is how long entries other than writes may stay unshipped. An idle cluster logs ticks,
// keepalives and digest claims, and each upload costs money.
const quietDelay = time.Minute

// backlog tracks the applied entries that are not in the store yet.
type backlog struct {
	replica *replica.Replica
	now     func() time.Time
	shipped uint64 // the last index that is known to be in the store
	scanned uint64 // the entries up to this index are shipped, or are not writes
	// firstWrite is when the oldest unshipped write was applied, and firstEntry when any unshipped
	// entry was first seen. Each is zero if there is none.
	firstWrite, firstEntry time.Time
	// notBefore is a time before which no unshipped write was applied. It limits the effect of a
	// wrong clock on the lag. The next such time is that of mark, once that index is shipped.
	notBefore time.Time
	mark      struct {
		index uint64
		at    time.Time
	}
}

// setShipped records how far the store's log reaches.
func (b *backlog) setShipped(index uint64) {
	if index >= b.mark.index {
		b.notBefore = b.mark.at
		b.mark.index, b.mark.at = b.replica.View().Index(), time.Now()
	}
	if index != b.shipped {
		b.shipped, b.scanned, b.firstWrite, b.firstEntry = index, index, time.Time{}, time.Time{}
	}
	b.scan()
}

// scan looks for the oldest unshipped write.
func (b *backlog) scan() {
	applied := b.replica.View().Index()
	if applied > b.shipped && b.firstEntry.IsZero() {
		b.firstEntry = time.Now()
	}
	for b.firstWrite.IsZero() && b.scanned < applied {
		e, err := b.replica.Committed(b.scanned + 1)
		switch {
		case err != nil: // The entry is no longer on disk, so assume that it was a write.
			b.firstWrite = b.oldestOnDisk()
		case isWrite(&e):
			b.firstWrite = b.appliedAt(&e)
		default:
			b.scanned++
		}
	}
}

// oldestOnDisk returns when the first command in the log was applied.
func (b *backlog) oldestOnDisk() time.Time {
	for index := max(firstOnDisk(b.replica), b.scanned+1); ; index++ {
		if e, err := b.replica.Committed(index); err != nil {
			return time.Now()
		} else if e.Type == raft.LogCommand {
			return b.appliedAt(&e)
		}
	}
}

// appliedAt estimates from its wall time when a command was applied, on the monotonic clock.
func (b *backlog) appliedAt(e *raft.Log) time.Time {
	at := time.Now().Add(-max(0, b.now().Sub(history.EntryTime(e))))
	if at.Before(b.notBefore) {
		return b.notBefore
	}
	return at
}

// dueFor reports whether an upload has been due for at least the given time.
func (b *backlog) dueFor(d time.Duration) bool {
	return (!b.firstWrite.IsZero() && time.Since(b.firstWrite) >= d) ||
		(!b.firstEntry.IsZero() && time.Since(b.firstEntry) >= quietDelay+d)
}

// isWrite reports whether an entry holds more than a tick, keepalives and digest claims.
func isWrite(e *raft.Log) bool {
	if e.Type != raft.LogCommand {
		return false
	}
	entry, err := fsm.DecodeEntry(e.Data)
	return err != nil || entry.NewLevel > 0 ||
		slices.ContainsFunc(entry.Items, func(it fsm.Item) bool { return it.Kind != fsm.ItemDigestReport })
}

// firstOnDisk returns the index at which the replica's log begins, even if the log is empty.
func firstOnDisk(r *replica.Replica) uint64 {
	applied := r.View().Index()
	if first, _, err := r.LogOnDisk(); err == nil && first > 0 {
		return first
	}
	return applied + 1
}
