package inbox

import (
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Item is a part of a consumer's history that can move to another inbox. Exactly one field is set.
// Times, leases and fencing tokens belong to one cluster, so an import ignores them.
type Item struct {
	Record *Record
	Entity *Entity
	Letter *DeadLetter
	Stop   *StopRecord
	// Final accompanies a dead record. It means that no dead letter allows a retry.
	Final bool
}

// Key returns the item's consumer and message key. An entity has no message key.
func (i Item) Key() Key {
	switch {
	case i.Record != nil:
		return i.Record.Key
	case i.Letter != nil:
		return i.Letter.Key
	case i.Stop != nil:
		return i.Stop.Key
	}
	return Key{ConsumerKey: i.Entity.ConsumerKey}
}

// Append appends the canonical encoding of the item.
func (i Item) Append(b []byte) []byte {
	switch {
	case i.Record != nil:
		return i.Record.Append(canon.AppendBool(append(b, KindRecord), i.Final))
	case i.Letter != nil:
		return i.Letter.Append(append(b, KindDeadLetter))
	case i.Stop != nil:
		return i.Stop.Append(append(b, KindStop))
	}
	return i.Entity.Append(append(b, KindEntity))
}

var errItem = errors.New("the item is invalid")

// DecodeItem decodes an item for [Inbox.Import]. It rejects one that would violate an invariant of
// the inbox. The item does not alias b.
func DecodeItem(b []byte) (i Item, _ error) {
	in, valid := canon.NewReader(b), false
	switch in.Byte() {
	case KindRecord:
		i.Final = in.Bool()
		i.Record = decodeRecord(in)
		valid = i.Record.importable()
	case KindDeadLetter:
		i.Letter = decodeDeadLetter(in)
		valid = i.Letter.valid() && i.Letter.Entity == "" // Nodes below feature level 8 cannot decode one.
	case KindStop:
		i.Stop = decodeStop(in)
		valid = i.Stop.Message != ""
	case KindEntity:
		i.Entity = decodeEntity(in)
		valid = i.Entity.Entity != ""
	}
	if in.Done() != nil || !valid || i.Key().Scope != ScopeUser || i.Key().Name == "" {
		return Item{}, errItem
	}
	return i, nil
}

func (r *Record) importable() bool {
	stored := *r
	stored.restart(0, 1)
	anyAllowed := r.Fingerprint == "" && r.State.terminal()
	return r.State != InProgress && stored.valid() && (!r.AnyFingerprint || anyAllowed)
}

// restart replaces what only the record's former cluster can interpret. An unfinished record needs
// a fencing token, which no worker holds.
func (r *Record) restart(now, fence uint64) {
	r.clearExternal()
	r.Created, r.Since, r.Lease, r.Fence, r.Owner, r.Alone = now, now, 0, 0, [16]byte{}, false
	r.External = r.State == Uncertain
	if r.Failures == 0 { // The encoding can omit the text, so a snapshot would change the record's size.
		r.LastError = ""
	}
	if !r.State.terminal() {
		r.Fence = fence
	}
}

// usage returns what a new item adds to its consumer's usage.
func (i Item) usage() Usage {
	switch {
	case i.Record != nil && i.Record.State.finished():
		return Usage{Records: 1, Bytes: i.Record.size()}
	case i.Record != nil:
		return Usage{Records: 1, Bytes: i.Record.size(), MemoryBytes: i.Record.size()}
	case i.Letter != nil:
		return Usage{Letters: 1, Bytes: i.Letter.size(), MemoryBytes: i.Letter.size()}
	case i.Stop != nil:
		return Usage{Stopped: 1, Bytes: i.Stop.size(), MemoryBytes: i.Stop.size()}
	}
	return Usage{Entities: 1}
}
