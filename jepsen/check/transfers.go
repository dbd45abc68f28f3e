package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Transfers checks the bank workload. Each transfer moves money between two accounts in one
// transaction, which runs only if neither account has changed since the client read them. The
// checker replays the transfers in revision order, and every read must match the replayed balances.
// This includes serializable reads; the Indices checker checks for stale reads.
//
// No account changes twice between consecutive reads, because the second transfer would have to be
// conditional on a read made after the first transfer. So the accounts that changed are exactly
// those whose balances differ, and each of them was changed by one transfer. The checker can
// therefore determine which accounts were changed by transfers with unknown outcomes, even if it
// cannot determine which of those transfers ran.
//
// A comparison may fail only if one of its accounts has changed. The verdict is undecided if there
// is no final read, or if no transfer ran.
func Transfers(ops []history.Operation) history.CheckerReport {
	b := &bank{findings: &findings{checker: "transfers"}, changed: map[string]uint64{}}
	all := merged(ops, history.Transfer, history.Balances)
	final := finalRead(all)
	slices.SortStableFunc(all, func(x, y *history.Operation) int {
		return cmp.Or(cmp.Compare(x.Revision, y.Revision), cmp.Compare(boolToInt(x.Kind == history.Balances), boolToInt(y.Kind == history.Balances)))
	})
	transfers := b.classify(all)
	if len(b.undecidedReasons) > 0 { // an unparsable transfer would make correct balances look wrong
		return b.verdict("%d transfers", b.tried)
	}
	for _, op := range all {
		switch t := transfers[op]; {
		case op.Kind == history.Balances && op.Outcome == history.Applied:
			b.checkRead(op)
		case t == nil:
		case compareFailed(op):
			b.denied = append(b.denied, t)
		default:
			b.replayTransfer(t)
		}
	}
	ran := len(b.done) + b.early
	switch {
	case b.reads < 2:
		b.undecided("%d reads of the balances", b.reads)
	case final == nil:
		b.undecided("no final read of the balances")
	case b.early > 0:
		b.undecided("%d transfers ran before the first read", b.early)
	case ran == 0 && b.tried > 0:
		b.undecided("none of %d transfers ran", b.tried)
	}
	return b.verdict("%d transfers and %d reads, total balance %d", ran, b.reads, b.balances.sum())
}

// bank holds the checker's state while it replays the transfers.
type bank struct {
	*findings
	balances   balances
	changed    map[string]uint64 // revision of each account's last change, or of the read that revealed the change
	done       []*transfer       // replayed transfers, in order
	unresolved []*transfer       // transfers that may have run or may still run
	failed     []*transfer
	denied     []*transfer // transfers whose comparison failed since the last read
	tried      int
	reads      int
	early      int    // number of transfers that ran before the first read
	first      uint64 // revision of the first read; the next field holds the revision of the latest read
	last       uint64
}

// classify returns the transfers whose revision is known. Of the other transfers, those that may
// have run are added to b.unresolved, and those that definitely did not run are added to b.failed.
func (b *bank) classify(ops []*history.Operation) map[*history.Operation]*transfer {
	placed := map[*history.Operation]*transfer{}
	for _, op := range ops {
		if op.Kind != history.Transfer {
			continue
		}
		b.tried++
		t, err := newTransfer(op)
		if err != nil {
			b.undecided("transfer %d: %v", op.ID, err)
			continue
		}
		switch {
		case compareFailed(op) && op.Revision > 0:
			placed[op] = t
			b.failed = append(b.failed, t)
		case compareFailed(op), op.Outcome == history.Failed:
			b.failed = append(b.failed, t)
		case op.Outcome == history.Unknown, op.Revision == 0:
			b.unresolved = append(b.unresolved, t)
		default:
			placed[op] = t
		}
	}
	return placed
}

// replayTransfer replays a transfer that ran. Before the first read the balances are unknown, so
// the transfer is only counted.
func (b *bank) replayTransfer(t *transfer) {
	if b.balances == nil {
		b.early++
		return
	}
	if !b.unchanged(t) {
		b.add(ConditionIgnored, t.op.Key, []uint64{t.op.ID}, "transfer %d ran at revision %d, though %s or %s had changed since revision %d", t.op.ID, t.op.Revision, t.from, t.to, t.since)
	}
	b.move(t, t.op.Revision)
}

// unchanged reports whether both accounts of t are unchanged since the read that t is conditional
// on. If they are, t may still run.
func (b *bank) unchanged(t *transfer) bool {
	return b.changed[t.from] <= t.since && b.changed[t.to] <= t.since
}

func (b *bank) move(t *transfer, revision uint64) {
	b.balances[t.from] -= t.amount
	b.balances[t.to] += t.amount
	b.changed[t.from], b.changed[t.to] = revision, revision
	b.done = append(b.done, t)
}

// checkRead compares a read with the replayed balances. The replay then continues from the balances
// that were read.
func (b *bank) checkRead(op *history.Operation) {
	if b.balances == nil && op.Absent {
		return // the accounts did not exist yet
	}
	seen, err := parseBalances(op.Answer)
	if err != nil {
		b.undecided("read %d: %v", op.ID, err)
		return
	}
	b.reads++
	if b.balances == nil {
		b.balances, b.first = seen, op.Revision
	}
	wrong := seen.minus(b.balances)
	if len(wrong) > 0 {
		wrong = b.replayUnresolved(op, seen, wrong)
	}
	if len(wrong) > 0 {
		b.report(op, seen, wrong)
	}
	for account := range wrong {
		b.changed[account] = op.Revision // The account changed, but the cause is unknown.
	}
	b.checkDenied()
	b.balances, b.last = seen, op.Revision
}

// checkDenied records a violation for each failed comparison whose accounts were still unchanged at
// the following read. It skips comparisons with a revision before the first read, because earlier
// changes are unknown.
func (b *bank) checkDenied() {
	for _, t := range b.denied {
		if t.since >= b.first && b.unchanged(t) {
			b.add(ConditionDenied, t.op.Key, []uint64{t.op.ID}, "the comparison of transfer %d failed at revision %d, though neither %s nor %s had changed since revision %d", t.op.ID, t.op.Revision, t.from, t.to, t.since)
		}
	}
	b.denied = nil
}

// replayUnresolved replays the unresolved transfers that explain a read, and returns the balance
// differences that remain. Several sets of transfers may explain the read equally well. It does not
// matter which set is chosen: the other transfers can no longer run, because their accounts have
// changed.
func (b *bank) replayUnresolved(op *history.Operation, seen, wrong balances) balances {
	b.unresolved = slices.DeleteFunc(b.unresolved, func(t *transfer) bool { return !b.unchanged(t) })
	candidates := matching{byPayer: map[string][]*transfer{}, byPayee: map[string]*transfer{}}
	for _, t := range b.unresolved {
		if t.since < op.Revision && t.explains(wrong, 1) {
			candidates.byPayer[t.from] = append(candidates.byPayer[t.from], t)
		}
	}
	for _, t := range candidates.choose() {
		b.move(t, op.Revision)
	}
	return seen.minus(b.balances)
}

// report records the most specific violation for a read that does not match the replayed balances.
func (b *bank) report(op *history.Operation, seen, wrong balances) {
	if seen.sum() != b.balances.sum() {
		b.add(SumChanged, op.Key, []uint64{op.ID}, "read %d has a total balance of %d, expected %d: %s", op.ID, seen.sum(), b.balances.sum(), op.Answer)
		return
	}
	for _, t := range slices.Backward(b.done) {
		switch {
		case t.op.Revision > b.last && t.explainsAll(wrong, -1):
			b.add(LostWrite, op.Key, []uint64{t.op.ID, op.ID}, "transfer %d of %s ran at revision %d, but is missing from read %d at revision %d", t.op.ID, t.op.Argument, t.op.Revision, op.ID, op.Revision)
			return
		case t.explainsAll(wrong, 1):
			b.add(DuplicateEffect, op.Key, []uint64{t.op.ID, op.ID}, "read %d shows transfer %d of %s applied again", op.ID, t.op.ID, t.op.Argument)
			return
		}
	}
	for _, t := range b.failed {
		if t.explainsAll(wrong, 1) {
			b.add(FailedButExecuted, op.Key, []uint64{t.op.ID, op.ID}, "read %d shows transfer %d of %s, which was reported as never executed", op.ID, t.op.ID, t.op.Argument)
			return
		}
	}
	b.add(WrongBalance, op.Key, []uint64{op.ID}, "read %d returned %s, but the transfers result in %v", op.ID, op.Answer, b.balances)
}
