package check

import (
	"maps"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// batchMessage identifies a message of the batch workload.
type batchMessage struct {
	entity   string
	sequence uint64
}

// batchEffect is the entry of a message in the ledger.
type batchEffect struct {
	entry     string
	operation uint64
	length    uint64 // of the entity's value, up to and including the entry
	revision  uint64 // from the first receipt
}

// Batches checks the batch workload against its ledger. Every message must have taken effect
// exactly once and in its entity's order, and every response must agree with that effect.
func Batches(ops []history.Operation, expect Expect) history.CheckerReport {
	f := &findings{checker: "batches"}
	ledger := ledgerOf(ops, history.BatchLedger)
	if ledger == nil {
		f.undecided("the ledger was not read")
		return f.verdict("no message was checked")
	}
	effects := f.batchEffects(ops, ledger.Values)
	var batched, singly, combined, replays, handles, shared int
	for _, op := range ops {
		for _, d := range op.Deliveries {
			f.checkBatchDelivery(&op, d, effects[batchMessage{d.Entity, d.Sequence}], expect)
		}
		batched += boolToInt(op.Batched())
		replays += boolToInt(op.BatchReplayed())
		singly += boolToInt(op.Split() && !op.Batched())
		combined += boolToInt(op.Kind == history.Consume && op.Number > 0)
		handles += boolToInt(op.Kind == history.Handle)
		shared += boolToInt(op.SharedBatch())
	}
	f.needAtLeast("calls that ran as a batch", batched, 1)
	f.needAtLeast("sets of Handle calls that sent a batch", shared, min(handles, 1))
	f.needAtLeast("replayed batches", replays, expect.BatchReplays)
	return f.verdict("%d messages of %d entities, %d calls as a batch, %d singly, %d runs and %d sets of Handle calls "+
		"with batches, %d replayed batches", len(effects), len(ledger.Values), batched, singly, combined, shared, replays)
}

// batchEffects returns the first effect of each message, and checks that each entity's value lists
// its messages in order, without gaps or repetitions.
func (f *findings) batchEffects(ops []history.Operation, values map[string]string) map[batchMessage]*batchEffect {
	type origin struct{ sequence, operation uint64 }
	sent := map[[2]string]origin{}
	for _, op := range ops {
		for _, d := range op.Deliveries {
			sent[[2]string{d.Entity, history.BatchEntry(d.Sequence, op.ID)}] = origin{d.Sequence, op.ID}
		}
	}
	effects := map[batchMessage]*batchEffect{}
	for _, entity := range slices.Sorted(maps.Keys(values)) {
		var last, length uint64
		for entry := range strings.SplitAfterSeq(values[entity], ",") {
			length += uint64(len(entry))
			o, known := sent[[2]string{entity, entry}]
			switch m := (batchMessage{entity, o.sequence}); {
			case entry == "": // follows the last comma
			case !known:
				f.add(NeverSent, entity, nil, "no operation sent the entry %q", entry)
			case effects[m] != nil:
				f.add(DuplicateEffect, entity, []uint64{effects[m].operation, o.operation}, "message %d ran twice", o.sequence)
			default:
				if o.sequence != last+1 {
					f.add(EntityOrder, entity, []uint64{o.operation}, "message %d ran when %d was due", o.sequence, last+1)
				}
				effects[m], last = &batchEffect{entry: entry, operation: o.operation, length: length}, o.sequence
			}
		}
	}
	return effects
}

// checkBatchDelivery compares a response with its message's effect. Every message must have an
// effect, because the workload settles them all before it reads the ledger.
func (f *findings) checkBatchDelivery(op *history.Operation, d history.Delivery, e *batchEffect, expect Expect) {
	switch ids := []uint64{op.ID}; {
	case d.Code == "STALE":
		f.add(EntityOrder, d.Entity, ids, "message %d was dropped as stale", d.Sequence)
	case e == nil:
		f.add(LostWrite, d.Entity, ids, "message %d was settled, but is not in the ledger", d.Sequence)
	case d.Outcome == history.Failed && e.operation == op.ID:
		f.add(FailedButExecuted, d.Entity, ids, "message %d failed with %s, but this delivery took effect", d.Sequence, d.Code)
	case d.Outcome == history.Applied && op.Kind != history.Consume:
		if e.revision == 0 {
			e.revision = d.Revision
		}
		lengthOK := d.Length == e.length || (expect.WithheldOps && d.Duplicate && d.Length == 0)
		if d.Result != e.entry || !lengthOK || d.Revision != e.revision || (!d.Duplicate && e.operation != op.ID) {
			f.add(WrongResponse, d.Entity, append(ids, e.operation), "the response %+v contradicts the effect %+v", d, *e)
		}
	}
}
