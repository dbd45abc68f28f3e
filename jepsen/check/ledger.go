package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// ledgerOf returns the operation that read the ledger with the given prefix, or nil if there is
// none.
func ledgerOf(ops []history.Operation, prefix string) *history.Operation {
	i := slices.IndexFunc(ops, func(op history.Operation) bool {
		return op.Kind == history.Ledger && op.Key == prefix && op.Outcome == history.Applied
	})
	if i < 0 {
		return nil
	}
	return &ops[i]
}

// committed returns the writes of the given kind that appear in the ledger, with their revisions
// and in revision order. It records a violation for each write whose response contradicts the
// ledger.
func (f *findings) committed(ops []history.Operation, kind history.Kind, ledger *history.Operation) (writes []history.Operation) {
	for _, op := range ops {
		if op.Kind != kind {
			continue
		}
		revision, applied := ledger.Revisions[op.Key]
		switch ids := []uint64{op.ID}; {
		case !applied && op.Outcome == history.Applied:
			f.add(LostWrite, op.Key, ids, "the write was acknowledged at revision %d, but is not in the ledger", op.Revision)
		case applied && op.Outcome == history.Failed:
			f.add(FailedButExecuted, op.Key, ids, "the write failed with %s, but was applied at revision %d", op.Code, revision)
		case applied && op.Outcome == history.Applied && op.Code == "" && op.Revision != revision:
			f.add(WrongResponse, op.Key, ids, "the write was acknowledged at revision %d, but applied at %d", op.Revision, revision)
		}
		if applied {
			op.Revision = revision
			writes = append(writes, op)
		}
	}
	slices.SortFunc(writes, func(a, b history.Operation) int { return cmp.Compare(a.Revision, b.Revision) })
	return writes
}
