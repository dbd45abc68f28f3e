package inbox

// ImportStatus is the result of importing an item. The values are part of the protocol.
type ImportStatus byte

// With any status but Imported, the inbox is unchanged.
const (
	Imported         ImportStatus = 1
	ImportFound      ImportStatus = 2 // the inbox has the item, or its message has finished
	ImportUnfinished ImportStatus = 3
	ImportStopped    ImportStatus = 4
	ImportDead       ImportStatus = 5
	ImportConflict   ImportStatus = 6
	ImportTooLarge   ImportStatus = 7 // the result exceeds Limits.ResultBytes
	ImportInvalid    ImportStatus = 8
	ImportFull       ImportStatus = 9
)

// Import adds an item from [DecodeItem] unless it is present, and starts its retention. It never
// changes an existing item, except that it raises an entity's sequence. The inbox keeps the item.
func (b *Inbox) Import(at Moment, lim *Limits, item Item) ImportStatus {
	var growth Usage
	if status := b.CheckImport(lim, item, &growth); status != Imported {
		return status
	}
	key := item.Key().ConsumerKey
	for _, d := range b.Demands(lim, key, growth) {
		if d.Needed > d.Free {
			return ImportFull
		}
	}
	consumer, known := b.consumer(key)
	if !known {
		consumer = &Consumer{ConsumerKey: key, RetentionPeriods: lim.defaultPeriods(key.Scope)}
		b.setConsumer(consumer)
	}
	if item.Letter != nil {
		item.Letter = b.withRecordedEntity(item.Letter)
	}
	b.Commit(new(item.change(at, consumer.ConsumerKey, b.fence+1)))
	return Imported
}

// change stamps the item, and makes it share the name string of its consumer.
func (i Item) change(at Moment, c ConsumerKey, fence uint64) Change {
	switch {
	case i.Record != nil:
		i.Record.ConsumerKey = c
		i.Record.restart(at.Time, fence)
		return Change{record: i.Record, fence: i.Record.Fence, imported: true}
	case i.Letter != nil:
		d := i.Letter
		if d.ConsumerKey, d.First, d.Last, d.Serial = c, at.Time, at.Time, at.Index; d.Redrive != "" {
			d.RedrivenAt = at.Time
		}
		return Change{letter: d}
	case i.Stop != nil:
		i.Stop.ConsumerKey, i.Stop.Since, i.Stop.Serial = c, at.Time, fence
		return Change{stop: i.Stop, fence: fence}
	}
	i.Entity.ConsumerKey, i.Entity.Since = c, at.Time
	return Change{entity: i.Entity}
}

// CheckImport returns the status that [Inbox.Import] would return if there were no quotas, and adds
// what the item would use to growth. It does not modify the inbox.
func (b *Inbox) CheckImport(lim *Limits, item Item, growth *Usage) ImportStatus {
	status := Imported
	switch {
	case item.Record != nil:
		status = b.checkImportedRecord(lim, item)
	case item.Letter != nil:
		status = b.checkImportedLetter(item.Letter)
	case item.Stop != nil:
		_, stopped := b.Stopped(item.Stop.Key)
		if r, ok := b.record(&item.Stop.Key); stopped || (ok && r.State.finished()) {
			status = ImportFound
		}
	default:
		old, ok := b.findEntity(item.Entity.ConsumerKey, item.Entity.Entity)
		if ok && old.Sequence < item.Entity.Sequence {
			// The entity replaces one with a lower sequence, so the usage does not grow.
			return Imported
		} else if ok {
			status = ImportFound
		}
	}
	if status == Imported {
		growth.add(item.usage())
	}
	return status
}

func (b *Inbox) checkImportedRecord(lim *Limits, item Item) ImportStatus {
	r := item.Record
	old, exists := b.record(&r.Key)
	_, stopped := b.Stopped(r.Key)
	switch {
	case exists && !old.AnyFingerprint && !r.AnyFingerprint && old.Fingerprint != r.Fingerprint,
		exists && item.Final && b.awaitsRetry(old):
		return ImportConflict
	case exists && (old.State.finished() || old.exportedState() == r.State):
		return ImportFound
	case r.State == Stale && exists && old.State == Dead && !b.awaitsRetry(old): // SQL stores such a message as stale.
		return ImportFound
	case stopped:
		return ImportStopped
	case exists && old.State != Dead:
		return ImportUnfinished
	case exists || b.hasLetter(r.Key, r.State == Stale): // A dead letter outlasts its record, and can still be run.
		return ImportDead
	case uint64(len(r.Result)+len(r.Response)) > lim.ResultBytes:
		return ImportTooLarge
	}
	return Imported
}

// checkImportedLetter keeps a repeated import from restoring the dead letter of a message that has
// since been retried. A redrive of that dead letter would apply the message again.
func (b *Inbox) checkImportedLetter(d *DeadLetter) ImportStatus {
	if old, ok := b.DeadLetter(d.Key, d.Fingerprint); ok {
		if (d.Redrive != "" && d.Redriven != old.Redriven) || (d.ReplacedBy != "" && d.ReplacedBy != old.ReplacedBy) ||
			(old.pending() && !d.pending()) {
			return ImportConflict
		}
		return ImportFound
	}
	r, ok := b.record(&d.Key)
	switch {
	case !ok || (r.Fingerprint != d.Fingerprint && !(r.AnyFingerprint && d.pending())):
		return Imported
	case r.State == Completed && d.Redrive == "":
		return ImportFound
	case !r.State.terminal() && !d.Retried:
		return ImportUnfinished
	case r.State == Dead && d.Retried:
		return ImportDead
	}
	return Imported
}

func (b *Inbox) hasLetter(k Key, onlyPending bool) (found bool) {
	if b.letters.Len() > 0 {
		b.letters.Ascend(letterKey{Key: k}, func(d *DeadLetter) bool {
			found = d.Key == k && (!onlyPending || d.pending())
			return d.Key == k && !found
		})
	}
	return found
}

// awaitsRetry reports whether r is dead, and has a dead letter that allows a retry.
func (b *Inbox) awaitsRetry(r *Record) bool {
	d, ok := b.DeadLetter(r.Key, r.Fingerprint)
	return r.State == Dead && ok && d.open()
}
