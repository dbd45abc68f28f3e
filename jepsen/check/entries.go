package check

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// entryID identifies the put_next operation that created an entry.
type entryID struct {
	booking  uint64
	position int
}

func idOf(e history.Entry) entryID { return entryID{e.Booking, e.Position} }

// entryChecker holds what the writers and readers of the entries workload have seen.
type entryChecker struct {
	findings
	attempts map[uint64][]*history.Operation // by the ID of their booking
	// committed holds the bookings of the kept entries, which are those that survived the run.
	committed map[uint64]bool
	kept      map[entryID]history.Entry
	read      map[entryID]history.Entry // by either reader
}

// Entries checks the entries workload. A reader that resumes by key must read each surviving entry
// exactly once and in commit order, and each response must agree with the entries.
func Entries(ops []history.Operation, events []history.Event, expect Expect) history.CheckerReport {
	c := &entryChecker{findings: findings{checker: "entries"}, attempts: map[uint64][]*history.Operation{},
		committed: map[uint64]bool{}, kept: map[entryID]history.Entry{}, read: map[entryID]history.Entry{}}
	kept, left := ledgerOf(ops, history.KeptEntries), ledgerOf(ops, history.ExportedEntries)
	if kept == nil || left == nil {
		c.undecided("the entries were not read at the end")
		return c.verdict("no entry was checked")
	}
	bookings := merged(ops, history.Book)
	for _, op := range bookings {
		c.attempts[op.Booking.ID] = append(c.attempts[op.Booking.ID], op)
	}
	c.checkSequence([]*history.Operation{kept}, c.kept)
	for id := range c.kept {
		c.committed[id.booking] = true
	}
	reads := merged(ops, history.ReadEntries)
	c.checkReaders(reads)
	c.checkSurvival(reads, kept)
	c.checkNoneMissed(left)
	c.checkOrigins()
	for _, op := range bookings {
		c.checkFailure(op)
		c.checkResponse(op)
	}
	c.checkActivity(bookings, events, expect)
	return c.verdict("%d bookings, of which %d were committed; %d entries were read by key",
		len(c.attempts), len(c.committed), len(c.read))
}

func (c *entryChecker) checkReaders(reads []*history.Operation) {
	byPrefix := map[string][]*history.Operation{}
	for _, op := range reads {
		byPrefix[op.Key] = append(byPrefix[op.Key], op)
	}
	c.checkSequence(byPrefix[history.KeptEntries], c.read)
	c.checkSequence(byPrefix[history.ExportedEntries], c.read)
}

// checkSequence checks that consecutive reads of one prefix return no entry twice, and all in commit
// order. It adds the entries to seen.
func (c *entryChecker) checkSequence(reads []*history.Operation, seen map[entryID]history.Entry) {
	var last history.Entry
	for _, op := range reads {
		for _, e := range op.Entries {
			if first, again := seen[idOf(e)]; again {
				c.add(DuplicateEffect, e.Key, []uint64{op.ID}, "%s read the entry %+v, and then %+v", op.Process, first, e)
			}
			committedLater := cmp.Or(cmp.Compare(e.Revision, last.Revision), cmp.Compare(e.Position, last.Position)) > 0
			if !committedLater || e.Key <= last.Key {
				c.add(EntryOrder, e.Key, []uint64{op.ID}, "%s read the entry %+v after %+v", op.Process, e, last)
			}
			seen[idOf(e)], last = e, e
		}
	}
}

// checkSurvival checks that an entry that was read before the final read of the kept entries belongs
// to a committed booking, unless a restore was meant to discard it.
func (c *entryChecker) checkSurvival(reads []*history.Operation, kept *history.Operation) {
	isDoomed := func(op *history.Operation) bool { return op.Booking.Doomed }
	for _, op := range reads {
		for _, e := range op.Entries {
			if op.Start < kept.Start && !c.committed[e.Booking] && !slices.ContainsFunc(c.attempts[e.Booking], isDoomed) {
				c.add(LostWrite, e.Key, []uint64{op.ID}, "%s read the entry %+v, whose booking is gone", op.Process, e)
			}
		}
	}
}

// checkNoneMissed checks that the readers have read all entries of the committed bookings. The
// argument is the final read of the exporter's prefix.
func (c *entryChecker) checkNoneMissed(left *history.Operation) {
	for _, booking := range slices.Sorted(maps.Keys(c.committed)) {
		for position, prefix := range history.EntryPrefixes {
			id := entryID{booking, position}
			read, found := c.read[id]
			if !found {
				c.add(MissedEntry, prefix, c.idsOf(booking), "the reader missed entry %d of booking %d", position, booking)
			} else if prefix == history.KeptEntries && read != c.kept[id] {
				c.add(LostWrite, read.Key, c.idsOf(booking), "the entry %+v was read, but is %+v at the end", read, c.kept[id])
			}
		}
	}
	for _, e := range left.Entries {
		if c.committed[e.Booking] { // A booking with an unknown outcome can still commit during the final reads.
			c.add(WrongResponse, e.Key, []uint64{left.ID}, "the exporter's delete_range left the entry %+v", e)
		}
	}
}

// checkOrigins checks that each entry that was read belongs to a booking that may have committed.
func (c *entryChecker) checkOrigins() {
	mayHaveRun := func(op *history.Operation) bool { return op.Outcome != history.Failed && op.Booking.MustFail == "" }
	for _, e := range c.read {
		if attempts := c.attempts[e.Booking]; len(attempts) == 0 {
			c.add(NeverSent, e.Key, nil, "no writer sent the entry %+v", e)
		} else if !slices.ContainsFunc(attempts, mayHaveRun) {
			c.add(FailedButExecuted, e.Key, c.idsOf(e.Booking), "the entry %+v belongs to a booking that failed", e)
		}
	}
}

// blamingCodes are the failures that a consumer would count against its message. Neither a fault nor
// a low feature level may cause them.
var blamingCodes = []string{"LATER_KEY_EXISTS", "BELOW_MIN", "INVALID_ARGUMENT", "INVALID_COMMAND"}

// checkFailure checks that a booking fails only as it was meant to, and reports the key.
func (c *entryChecker) checkFailure(op *history.Operation) {
	b := op.Booking
	decided := slices.Contains(blamingCodes, op.Code) || (op.Outcome == history.Applied && op.Code == "")
	if decided && (op.Code != b.MustFail || b.FailedAt != b.MustFailAt) {
		c.add(WrongResponse, op.Key, []uint64{op.ID}, "booking %d got the code %q and the key %q, instead of %q and %q",
			b.ID, op.Code, b.FailedAt, b.MustFail, b.MustFailAt)
	}
}

// checkResponse checks the branch and the keys of an acknowledged booking.
func (c *entryChecker) checkResponse(op *history.Operation) {
	b, ids := op.Booking, []uint64{op.ID}
	if op.Outcome != history.Applied {
		return
	}
	if !c.committed[b.ID] && !b.Doomed {
		c.add(LostWrite, op.Key, ids, "booking %d was acknowledged with the keys %q, but has no entries", b.ID, b.Keys)
	}
	if op.Code != "" { // The response is gone.
		return
	}
	if holds := b.Balance == b.Operand || (b.Balance > b.Operand) == (b.Relation == history.AtLeast); holds != b.Succeeded {
		c.add(WrongResponse, op.Key, ids, "the comparison %d %s %d was %t", b.Balance, b.Relation, b.Operand, b.Succeeded)
	}
	if len(b.Keys) != len(history.EntryPrefixes) {
		c.add(WrongResponse, op.Key, ids, "booking %d returned the keys %q", b.ID, b.Keys)
	}
	for position, key := range b.Keys {
		if e, found := c.read[entryID{b.ID, position}]; found && (e.Key != key || e.Succeeded != b.Succeeded) {
			c.add(WrongResponse, key, ids, "the comparison was %t and returned %s, but the entry is %+v", b.Succeeded, key, e)
		}
	}
}

// checkActivity requires that each writer has succeeded since the last restore, and that the run
// has covered both branches and a failure's key.
func (c *entryChecker) checkActivity(bookings []*history.Operation, events []history.Event, expect Expect) {
	var restored int64
	for _, e := range events {
		if e.Type == history.Rebuilt {
			restored = e.At
		}
	}
	byWriter, byBranch := map[string]int{}, map[bool]int{}
	var failures, lost int
	for _, op := range bookings {
		b := op.Booking
		if _, read := c.read[entryID{booking: b.ID}]; b.Doomed {
			lost += boolToInt(read && !c.committed[b.ID])
			continue
		}
		byWriter[op.Process] += boolToInt(len(b.Keys) > 0 && op.Start > restored)
		byBranch[b.Succeeded] += boolToInt(len(b.Keys) > 0)
		failures += boolToInt(b.FailedAt != "")
	}
	for _, writer := range slices.Sorted(maps.Keys(byWriter)) {
		c.needAtLeast("bookings of "+writer, byWriter[writer], 1)
	}
	c.needAtLeast("committed bookings", len(c.committed), expect.Bookings)
	c.needAtLeast("bookings in the rarer branch", min(byBranch[true], byBranch[false]), 1)
	c.needAtLeast("failures with a key", failures, 1)
	c.needAtLeast("bookings that were read and then discarded by a restore", lost, expect.DoomedBookings)
}

func (c *entryChecker) idsOf(booking uint64) (ids []uint64) {
	for _, op := range c.attempts[booking] {
		ids = append(ids, op.ID)
	}
	return ids
}
