package inbox

// ExportCursor is the position of an item in an export. The zero value precedes all items.
type ExportCursor struct {
	Section uint64
	// Message is the name of an entity in their section.
	Place
	Fingerprint string
}

// exportOrder lists unfinished messages first, so that an export with a lease fails early.
var exportOrder = [...]State{InProgress, Uncertain, Released, Dead, Stale, Completed}

// The sections of an export. The messages have one for each state.
const (
	entitySection = 0
	letterSection = uint64(1 + len(exportOrder))
	stopSection   = letterSection + 1
)

// Export calls f for each of a consumer's items after the cursor, until f returns false. It omits
// the messages that changed after the cluster time until, so that it ends even while workers run.
func (b *Inbox) Export(c ConsumerKey, until uint64, after ExportCursor, f func(Item, ExportCursor) bool) {
	more := true
	emit := func(item Item, p Place, fingerprint string) bool {
		more = f(item, ExportCursor{after.Section, p, fingerprint})
		return more
	}
	for ; more && after.Section <= stopSection; after = (ExportCursor{Section: after.Section + 1}) {
		switch after.Section {
		case entitySection:
			b.entities.Ascend(entityKey{c, after.Message + "\x00"}, func(e *Entity) bool {
				return e.ConsumerKey == c && emit(Item{Entity: e}, Place{Message: e.Entity}, "")
			})
		case letterSection:
			b.Letters(c, after.Message, after.Fingerprint, func(d *DeadLetter) bool {
				return emit(Item{Letter: d}, Place{Message: d.Message}, d.Fingerprint)
			})
		case stopSection:
			b.Stops(c, after.Message, func(s *StopRecord) bool { return emit(Item{Stop: s}, Place{Message: s.Message}, "") })
		default:
			b.List(c, exportOrder[after.Section-1], after.Place, func(r *Record) bool {
				return r.Since <= until && emit(b.exported(r), r.Place(), "")
			})
		}
	}
}

// exported returns the item for a record. Its Lease is 0 unless a worker may still complete it.
func (b *Inbox) exported(r *Record) Item {
	next := *r
	next.State = r.exportedState()
	if r.State == InProgress {
		if next.LostGrants++; r.Alone {
			next.Crashes++
		}
	} else if r.State != Uncertain {
		next.Lease = 0
	}
	if d, ok := b.DeadLetter(r.Key, r.Fingerprint); ok && r.State == Dead {
		next.LastError = d.Text
	}
	return Item{Record: &next, Final: r.State == Dead && !b.awaitsRetry(r)}
}

// exportedState returns the state of a message without its lease and idempotency window, which
// another inbox cannot measure.
func (r *Record) exportedState() State {
	switch {
	case r.State.terminal():
		return r.State
	case r.External || r.State == Uncertain:
		return Uncertain
	}
	return Released
}

// ChangedAfter returns a message of a consumer whose state changed after a cluster time, or nil.
func (b *Inbox) ChangedAfter(c ConsumerKey, t uint64) (changed *Record) {
	for _, state := range exportOrder {
		b.List(c, state, Place{Since: t + 1}, func(r *Record) bool { changed = r; return false })
	}
	return changed
}
