package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Violation kinds for locks, in addition to FenceReused and FenceDecreased.
const (
	// TwoHolders means that a lock was granted before the context of another holder had been
	// cancelled.
	TwoHolders = "two lock holders"
	// LateWriteApplied means that a write guarded by a lock was applied after the lock had passed
	// to another holder.
	LateWriteApplied = "write through a lost lock"
	// WrongCount means that the counter's value differs from the number of increments.
	WrongCount = "wrong count"
	// GrantedAfterRestore means that a lock was granted after a restore, while a client that held
	// the lock before the restore could still be active.
	GrantedAfterRestore = "lock granted after a restore"
)

const (
	// lockSuspension is the period after a restore or recovery during which the cluster grants no
	// locks.
	lockSuspension = int64(60 * time.Second)

	codeLockLost       = "LOCK_LOST"
	codeLocksSuspended = "LOCKS_SUSPENDED"
)

// Locks checks the lock workload. Each holder of the lock reads a counter, and then updates it with
// a write that the lock guards.
func Locks(ops []history.Operation, events []history.Event, expect Expect) history.CheckerReport {
	f := &findings{checker: "locks"}
	ledger := ledgerOf(ops, history.LockLedger)
	if ledger == nil {
		f.undecided("the ledger was not read")
		return f.verdict("nothing checked")
	}
	holds := slices.DeleteFunc(slices.Clone(ops), func(op history.Operation) bool {
		return op.Kind != history.Hold || op.Outcome != history.Applied
	})
	slices.SortStableFunc(holds, func(a, b history.Operation) int { return cmp.Compare(a.Lock.Token, b.Lock.Token) })
	writes := f.committed(ops, history.LockedWrite, ledger)
	f.checkExclusive(holds, events)
	f.checkLockedCount(writes, ledger)
	late := f.checkLateWrites(ops, holds, ledger)
	suspended := f.checkSuspensions(ops, events)

	if suspended == 0 { // a cluster that is restored early in a run may never grant a lock
		f.needAtLeast("increments", len(writes), 1)
	}
	f.needAtLeast("late writes rejected by the cluster", late, expect.LateWrites)
	return f.verdict("%d grants, %d increments, %d late writes rejected by the cluster, %d requests rejected after a restore",
		len(holds), len(writes), late, suspended)
}

// checkExclusive checks that each holder had stopped holding the lock before the lock was granted
// to the next holder. The holds argument must be sorted by fencing token.
func (f *findings) checkExclusive(holds []history.Operation, events []history.Event) {
	// Among the lock grants with a lower token, this is the one whose context was the last to be
	// active.
	var latest *history.Operation
	for i := range holds {
		h := &holds[i]
		switch {
		case i == 0:
		case h.Lock.Token == holds[i-1].Lock.Token:
			f.add(FenceReused, h.Key, ids(holds[i-1].ID, h.ID), "two holders have token %d", h.Lock.Token)
		case h.End < latest.Start:
			f.add(FenceDecreased, h.Key, ids(latest.ID, h.ID), "token %d was requested at %v, after token %d was granted at %v",
				latest.Lock.Token, runTime(latest.Start), h.Lock.Token, runTime(h.End))
		case h.End < latest.Lock.LiveUntil && !driftedExcessively(events, latest.Start, h.End):
			f.add(TwoHolders, h.Key, ids(latest.ID, h.ID), "token %d was granted at %v, but the context of token %d was live at %v",
				h.Lock.Token, runTime(h.End), latest.Lock.Token, runTime(latest.Lock.LiveUntil))
		}
		if i == 0 || max(h.Start, h.Lock.LiveUntil) > max(latest.Start, latest.Lock.LiveUntil) {
			latest = h
		}
	}
}

// driftedExcessively reports whether the clock assumption of locks was violated between two times.
func driftedExcessively(events []history.Event, from, to int64) (drifted bool) {
	for _, e := range events {
		switch {
		case e.Fault != history.ExcessiveDrift:
		case e.Type == history.FaultInjected && e.At <= to:
			drifted = true
		case e.Type == history.FaultHealed && e.At < from:
			drifted = false
		}
	}
	return drifted
}

// checkLockedCount checks that tokens never decrease and that each write increments the counter by
// 1. The writes must be sorted by revision.
func (f *findings) checkLockedCount(writes []history.Operation, ledger *history.Operation) {
	previous := history.Operation{Lock: &history.LockRecord{}}
	for _, w := range writes {
		if w.Lock.Token < previous.Lock.Token {
			f.add(LateWriteApplied, w.Key, ids(previous.ID, w.ID), "token %d wrote at revision %d, after token %d",
				w.Lock.Token, w.Revision, previous.Lock.Token)
		}
		if w.Number != previous.Number+1 {
			f.add(WrongCount, w.Key, []uint64{w.ID}, "the counter went from %d to %d at revision %d", previous.Number, w.Number, w.Revision)
		}
		previous = w
	}
	if ledger.Number != int64(len(writes)) {
		f.add(WrongCount, "", []uint64{ledger.ID}, "the counter is %d after %d increments", ledger.Number, len(writes))
	}
}

// checkLateWrites checks the writes that a client sent after the lock had been granted with a
// higher token. It returns how many of these writes reached the log and were rejected there, rather
// than being rejected by the client library.
func (f *findings) checkLateWrites(ops, holds []history.Operation, ledger *history.Operation) (rejected int) {
	for _, w := range ops {
		if w.Kind != history.LockedWrite {
			continue
		}
		sent := max(w.Start, w.Lock.DelayedUntil)
		i := slices.IndexFunc(holds, func(h history.Operation) bool { return h.Lock.Token > w.Lock.Token && h.End < sent })
		if i < 0 {
			continue
		}
		if _, applied := ledger.Revisions[w.Key]; applied {
			f.add(LateWriteApplied, w.Key, ids(holds[i].ID, w.ID), "a write with token %d was sent at %v and applied, but token %d was granted at %v",
				w.Lock.Token, runTime(sent), holds[i].Lock.Token, runTime(holds[i].End))
		}
		rejected += boolToInt(w.Code == codeLockLost && w.Index > 0)
	}
	return rejected
}

// checkSuspensions checks that no lock was granted during the lockSuspension period after a restore
// or recovery. It returns how many lock requests were rejected because of the suspension.
func (f *findings) checkSuspensions(ops []history.Operation, events []history.Event) (rejected int) {
	for _, h := range ops {
		if h.Kind != history.Hold {
			continue
		}
		i := slices.IndexFunc(events, func(e history.Event) bool {
			return e.Type == history.Rebuilt && e.At < h.Start && h.End < e.At+lockSuspension
		})
		if i >= 0 && h.Outcome == history.Applied {
			f.add(GrantedAfterRestore, h.Key, []uint64{h.ID}, "token %d was granted at %v, but the cluster was rebuilt at %v",
				h.Lock.Token, runTime(h.End), runTime(events[i].At))
		}
		rejected += boolToInt(h.Code == codeLocksSuspended && countEvents(events, history.Rebuilt) > 0)
	}
	return rejected
}
