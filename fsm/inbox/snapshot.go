package inbox

import (
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// Records calls f for every record, in the order that Load expects, until f returns false. After
// [Inbox.ExpireInOrder], finished records are emitted as KindFinished and in queue order, so the
// output does not depend on which of them are archived.
func (b *Inbox) Records(f func(kind byte, rec cow.Record) bool) { b.scan(b.inOrder, f) }

// MemoryRecords is like Records, but leaves out archived records; see [Extent.Records].
func (b *Inbox) MemoryRecords(f func(kind byte, rec cow.Record) bool) { b.scan(false, f) }

func (b *Inbox) scan(byQueue bool, f func(kind byte, rec cow.Record) bool) {
	more := b.fence == 0 || f(KindFence, counter(b.fence))
	if more {
		b.consumers.Scan(func(c *Consumer) bool { more = f(KindConsumer, c); return more })
	}
	if more {
		for _, r := range b.sortedRecords(!byQueue) {
			if !f(KindRecord, r) {
				return
			}
		}
	}
	if more && byQueue {
		b.consumers.Scan(func(c *Consumer) bool { more = b.scanFinished(c.ConsumerKey, f); return more })
	}
	if more {
		b.entities.Scan(func(e *Entity) bool { more = f(KindEntity, e); return more })
	}
	if more {
		b.letters.Scan(func(d *DeadLetter) bool { more = f(KindDeadLetter, d); return more })
	}
	if more {
		b.pauses.Scan(func(m pauseMark) bool { more = f(KindPause, m); return more })
	}
	if more {
		b.stops.Scan(func(s *StopRecord) bool { return f(KindStop, s) })
	}
}

func (b *Inbox) scanFinished(c ConsumerKey, f func(kind byte, rec cow.Record) bool) bool {
	more := true
	emit := func(r *Record) bool { more = f(KindFinished, r); return more }
	for _, state := range queueStates {
		if more {
			mustRead(b.extent.Verify(b.archive, Queue{c, state}, emit))
		}
		if more {
			b.listInMemory(c, state, Place{}, emit)
		}
	}
	return more
}

// Load adds a snapshot record to the inbox. It rejects records that violate an invariant.
func (b *Inbox) Load(kind byte, record []byte) error {
	in := canon.NewReader(record)
	var load func() error
	switch kind {
	case KindFence:
		n := in.Uint()
		load = func() error { return b.loadFence(n) }
	case KindConsumer:
		c := &Consumer{ConsumerKey: decodeConsumerKey(in), RetentionPeriods: decodeRetentionPeriods(in), Declared: in.Bool()}
		load = func() error { return b.loadConsumer(c) }
	case KindRecord:
		r := decodeRecord(in)
		load = func() error { return b.loadRecord(r) }
	case KindFinished:
		r, err := b.decodeOwnFinished(record)
		if err != nil {
			return err
		}
		return b.loadFinished(r)
	case KindEntity:
		e := decodeEntity(in)
		load = func() error { return b.loadEntity(e) }
	case KindDeadLetter:
		d := decodeDeadLetter(in)
		load = func() error { return b.loadLetter(d) }
	case KindPause:
		m := pauseMark(in.Bytes(MaxConsumerBytes))
		load = func() error { return b.loadPause(m) }
	case KindStop:
		s := decodeStop(in)
		load = func() error { return b.loadStop(s) }
	default:
		return fmt.Errorf("unknown inbox record kind %d", kind)
	}
	if err := in.Done(); err != nil {
		return fmt.Errorf("record of kind %d: %w", kind, err)
	}
	return load()
}

func (b *Inbox) loadFence(n uint64) error {
	if n == 0 || b.fence != 0 {
		return errors.New("fencing token counter is 0 or duplicated")
	}
	b.fence = n
	return nil
}

func (b *Inbox) loadConsumer(c *Consumer) error {
	if p := c.RetentionPeriods.check(); p != nil || c.Name == "" {
		return fmt.Errorf("consumer %q has an empty name or invalid retention periods", c.Name)
	}
	if !b.consumers.Push(c.ConsumerKey, c) {
		return fmt.Errorf("consumer %q is duplicated or out of order", c.Name)
	}
	return nil
}

// bindConsumer checks that a record's consumer exists and that its timestamps are in range. To save
// memory, it makes c share the consumer's name string.
func (b *Inbox) bindConsumer(c *ConsumerKey, times ...uint64) error {
	consumer, ok := b.consumers.Get(*c)
	if !ok {
		return fmt.Errorf("consumer %q has no record", c.Name)
	}
	*c = consumer.ConsumerKey
	for _, t := range times {
		if t > MaxTime {
			return fmt.Errorf("a record of consumer %q has a timestamp out of range", c.Name)
		}
	}
	return nil
}

func (b *Inbox) checkRecord(r *Record) error {
	if err := b.bindConsumer(&r.ConsumerKey, r.Lease, r.FirstTime, r.FirstWall, r.IdempotencyWindow, r.Since); err != nil {
		return err
	}
	if r.Fence > b.fence || !r.valid() {
		return fmt.Errorf("message %q of consumer %q is invalid", r.Message, r.Name)
	}
	return nil
}

func (b *Inbox) decodeOwnFinished(record []byte) (*Record, error) {
	r, err := DecodeFinished(record)
	if err != nil {
		return nil, err
	}
	return r, b.checkRecord(r)
}

func (b *Inbox) loadFinished(r *Record) error {
	if _, duplicated := b.records.Set(r); duplicated {
		return fmt.Errorf("message %q of consumer %q is duplicated", r.Message, r.Name)
	}
	b.trackRecord(r)
	return nil
}

func (b *Inbox) loadRecord(r *Record) error {
	if err := b.checkRecord(r); err != nil {
		return err
	}
	if _, duplicated := b.records.Set(r); duplicated || r.Key.less(&b.lastLoaded) {
		return fmt.Errorf("message %q of consumer %q is duplicated or out of order", r.Message, r.Name)
	}
	b.lastLoaded = r.Key
	b.trackRecord(r)
	return nil
}

func (r *Record) valid() bool {
	stored := r.hasResult()
	switch {
	case r.Message == "", r.Fence == 0 && !r.State.terminal(), r.Entity == "" && r.Sequence != 0:
		return false
	case r.State != Completed && (stored || r.ResultGone || r.Succeeded), r.ResultGone && stored:
		return false
	}
	return r.External || (!r.MaybeSent && r.IdempotencyWindow == 0 && r.FirstTime == 0 && r.FirstWall == 0)
}

func (b *Inbox) loadEntity(e *Entity) error {
	if err := b.bindConsumer(&e.ConsumerKey, e.Since); err != nil {
		return err
	}
	if e.Entity == "" {
		return fmt.Errorf("an entity of consumer %q has no name", e.Name)
	}
	key := entityKey{e.ConsumerKey, e.Entity}
	if !b.entities.Push(key, e) {
		return fmt.Errorf("entity %q of consumer %q is duplicated or out of order", e.Entity, e.Name)
	}
	if !b.isPinned(key) {
		enqueue(b, b.expiring.entities, e)
	}
	b.accountEntity(e, 1)
	return nil
}

func (b *Inbox) loadLetter(d *DeadLetter) error {
	if err := b.bindConsumer(&d.ConsumerKey, d.RedrivenAt); err != nil {
		return err
	}
	if !d.valid() || (d.Entity != "" && !b.pinning) {
		return fmt.Errorf("dead letter %q of consumer %q is invalid", d.Message, d.Name)
	}
	if !b.letters.Push(letterKey{d.Key, d.Fingerprint}, d) {
		return fmt.Errorf("dead letter %q of consumer %q is duplicated or out of order", d.Message, d.Name)
	}
	b.trackLetter(d)
	return nil
}

func (d *DeadLetter) valid() bool {
	redriven, replaced := d.Redrive != "", d.ReplacedBy != ""
	switch {
	case d.Message == "", uint64(len(d.Payload)) > d.PayloadBytes:
		return false
	case redriven != (d.Redriven != ""), !redriven && d.RedrivenAt != 0, replaced && redriven:
		return false
	case d.NeverSent && d.Reason != ReasonResolved, d.unclaimed() && (!d.NeverSent || d.Fingerprint != ""):
		return false
	}
	return !d.Retried || (!redriven && !replaced && (d.retryable() || d.Reason == ReasonConflict))
}

func (b *Inbox) loadPause(m pauseMark) error {
	if _, ok := b.consumers.Get(m.consumer()); !ok && m != allConsumers {
		return fmt.Errorf("paused or resumed consumer %q has no record", m)
	}
	if !b.pauses.Push(m, m) {
		return fmt.Errorf("pause of consumer %q is duplicated or out of order", m)
	}
	return nil
}
