package inbox

// Dead letters and uncertain messages wait for an operator without a time limit. If their entity
// expired meanwhile, a replay would overwrite the newer messages that were applied since. Such a
// message therefore pins its entity, which keeps the entity out of its expiry queue.

// entityPins counts the dead letters and records that pin an entity. The entity need not exist yet.
type entityPins struct {
	entityKey
	count int
}

func (a entityPins) less(b entityPins) bool { return a.entityKey.less(b.entityKey) }

// pinsEntity reports whether the record pins its entity. A released record does, to cover the time
// between an operator's verdict and the next delivery.
func (r *Record) pinsEntity() bool { return r.State == Uncertain || r.State == Released }

// entityOf returns the record's entity if the record belongs to the message with the fingerprint.
func (r *Record) entityOf(fingerprint string) string {
	if r.Fingerprint != fingerprint {
		return ""
	}
	return r.Entity
}

// PinEntities makes dead letters, uncertain messages and released messages keep their entities from
// expiring. It changes the dead letters and the removals, so all replicas must call it at the same
// log entry.
func (b *Inbox) PinEntities() {
	if b.pinning {
		return
	}
	b.pinning = true
	b.byState.Ascend(&Record{}, func(r *Record) bool {
		if r.pinsEntity() {
			b.pinEntity(r.ConsumerKey, r.Entity)
		}
		return true
	})
	var letters []*DeadLetter
	b.letters.Scan(func(d *DeadLetter) bool {
		letters = append(letters, d)
		return true
	})
	for _, d := range letters {
		b.setLetter(b.withRecordedEntity(d))
	}
}

// withRecordedEntity returns the dead letter with the entity of its message's record, if that still
// exists. It serves the dead letters that were imported, or written before [Inbox.PinEntities].
func (b *Inbox) withRecordedEntity(d *DeadLetter) *DeadLetter {
	if !b.pinning || d.Reason == ReasonConflict { // The record belongs to another message.
		return d
	}
	r, ok := b.record(&d.Key)
	if !ok {
		return d
	}
	next := *d
	next.Entity = r.entityOf(d.Fingerprint)
	return &next
}

func (b *Inbox) isPinned(k entityKey) bool {
	_, pinned := b.pins.Get(entityPins{entityKey: k})
	return pinned
}

// pinEntity adds a pin to the named entity, and unpinEntity removes one. An empty name is ignored.
func (b *Inbox) pinEntity(c ConsumerKey, name string) {
	if !b.pinning || name == "" {
		return
	}
	key := entityKey{c, name}
	old, wasPinned := b.pins.Get(entityPins{entityKey: key})
	b.pins.Add(entityPins{key, old.count + 1})
	if e, exists := b.entities.Get(key); exists && !wasPinned {
		dequeue(b, b.expiring.entities, e)
	}
}

func (b *Inbox) unpinEntity(c ConsumerKey, name string) {
	if !b.pinning || name == "" {
		return
	}
	key := entityKey{c, name}
	old, _ := b.pins.Get(entityPins{entityKey: key})
	if old.count > 1 {
		b.pins.Add(entityPins{key, old.count - 1})
		return
	}
	b.pins.Remove(old)
	if e, exists := b.entities.Get(key); exists {
		enqueue(b, b.expiring.entities, e)
	}
}
