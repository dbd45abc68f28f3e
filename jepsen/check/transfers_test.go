package check_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// balances returns a read of all balances at the given revision. The revision is also used as the
// time of the read.
func balances(revision uint64, text string) history.Operation {
	return history.Operation{ID: revision, Kind: history.Balances, Key: "bank", Answer: text, Absent: text == "", Outcome: history.Applied,
		Revision: revision, Start: int64(revision), End: int64(revision)}
}

// moved returns a transfer that ran at the given revision, which is also used as the time of the
// transfer. The since argument is the revision of the read that the transfer is conditional on.
func moved(revision, since uint64, argument string) history.Operation {
	return history.Operation{ID: revision, Client: 1, Sequence: revision, Kind: history.Transfer, Key: "bank", Argument: argument, Expect: strconv.FormatUint(since, 10),
		Outcome: history.Applied, Revision: revision, Start: int64(revision), End: int64(revision)}
}

// unknownRevision turns op into a transfer that got no response, so its outcome and revision are
// unknown.
func unknownRevision(op *history.Operation) { op.Outcome, op.End, op.Revision = history.Unknown, 0, 0 }

// The Transfers checker detects money that is lost, moved twice or created, and reports each
// violation under the right name.
func TestTransfersCheckerDetectsViolations(t *testing.T) {
	opened, seven := balances(1, "a=50,b=50,c=0"), moved(2, 1, "a>b:7")
	runCases(t, []historyCase{
		{name: "correct", ops: []history.Operation{balances(0, ""), opened, seven, balances(3, "a=43,b=57,c=0"), moved(4, 3, "b>c:57"), balances(5, "a=43,b=0,c=57")}},
		{name: "recorded out of order", ops: []history.Operation{balances(3, "a=43,b=57,c=0"), seven, opened}},
		{name: "stale read", ops: []history.Operation{opened, seven, balances(3, "a=43,b=57,c=0"), with(opened, serializable, func(op *history.Operation) { op.Start, op.End = 9, 9 })}},
		{name: "negative", ops: []history.Operation{opened, moved(2, 1, "a>b:70"), balances(3, "a=-20,b=120,c=0")}},
		{name: "unknown seen", ops: []history.Operation{opened, with(seven, unknownRevision), balances(3, "a=43,b=57,c=0"), balances(4, "a=43,b=57,c=0")}},
		{name: "unknown seen late", ops: []history.Operation{opened, with(seven, unknownRevision), balances(3, "a=50,b=50,c=0"), balances(4, "a=43,b=57,c=0")}},
		{name: "unknown not seen", ops: []history.Operation{opened, with(seven, unknownRevision), balances(3, "a=50,b=50,c=0"), moved(4, 3, "a>b:1"), balances(5, "a=49,b=51,c=0")}},
		{name: "none ran", ops: []history.Operation{opened, with(seven, unknownRevision), balances(3, "a=50,b=50,c=0")}, result: history.Undecided},
		{name: "no condition", ops: []history.Operation{opened, with(seven, func(op *history.Operation) { op.Expect = "" }), balances(3, "a=43,b=57,c=0")}, result: history.Undecided},
		{name: "one read", ops: []history.Operation{opened}, result: history.Undecided},
		{name: "no read", ops: []history.Operation{seven}, result: history.Undecided},
		{name: "no final read", ops: []history.Operation{opened, balances(2, "a=50,b=50,c=0"), moved(3, 2, "a>b:7")}, result: history.Undecided},
		{name: "no balances", ops: []history.Operation{opened, opened, balances(3, "a=x")}, result: history.Undecided},
		{name: "lost", kinds: []string{check.LostWrite}, ops: []history.Operation{opened, seven, balances(3, "a=50,b=50,c=0")}},
		{name: "twice", kinds: []string{check.DuplicateEffect}, ops: []history.Operation{opened, seven, balances(3, "a=36,b=64,c=0")}},
		{name: "applied again later", kinds: []string{check.DuplicateEffect}, ops: []history.Operation{opened, seven, balances(3, "a=43,b=57,c=0"), balances(4, "a=36,b=64,c=0")}},
		{name: "unknown twice", kinds: []string{check.DuplicateEffect}, ops: []history.Operation{opened, with(seven, unknownRevision), balances(3, "a=43,b=57,c=0"), balances(4, "a=36,b=64,c=0")}},
		{name: "unknown seen after an account had changed", kinds: []string{check.WrongBalance}, ops: []history.Operation{opened, with(seven, unknownRevision), moved(3, 1, "b>c:1"), balances(4, "a=50,b=49,c=1"), balances(5, "a=43,b=56,c=1")}},
		{name: "failed but executed", kinds: []string{check.FailedButExecuted}, ops: []history.Operation{opened, with(seven, failed), balances(3, "a=43,b=57,c=0")}},
		{name: "unexplained balance", kinds: []string{check.WrongBalance}, ops: []history.Operation{opened, seven, balances(3, "a=42,b=57,c=1")}},
		{name: "half a transfer", kinds: []string{check.SumChanged}, ops: []history.Operation{opened, seven, balances(3, "a=43,b=50,c=0")}},
		{name: "all gone", kinds: []string{check.SumChanged}, ops: []history.Operation{opened, balances(3, "")}},
		{name: "condition ignored", kinds: []string{check.ConditionIgnored}, ops: []history.Operation{opened, seven, moved(3, 1, "b>c:1"), balances(4, "a=43,b=56,c=1")}},
	}, check.Transfers)
}

// denied returns a transfer whose comparison failed at the given revision.
func denied(id, revision, since uint64, argument string) history.Operation {
	return with(moved(revision, since, argument), failed, compareFailed, func(op *history.Operation) { op.ID, op.Sequence = id, id })
}

// A failed comparison is valid only if one of its accounts may have changed.
func TestTransfersCheckerDetectsComparisonThatShouldNotHaveFailed(t *testing.T) {
	opened, seven := balances(1, "a=50,b=50,c=0,d=9"), moved(2, 1, "a>b:7")
	after := balances(3, "a=43,b=57,c=0,d=9")
	var all []history.Operation
	for i := range uint64(50) {
		all = append(all, denied(100+i, 1, 1, "a>b:7"))
	}
	wrong := []string{check.ConditionDenied}
	runCases(t, []historyCase{
		{name: "an account had changed", ops: []history.Operation{opened, seven, denied(9, 2, 1, "b>c:1"), after}},
		{name: "an account had changed by an unknown transfer", ops: []history.Operation{opened, with(seven, unknownRevision), denied(9, 2, 1, "b>c:1"), after}},
		{name: "of unknown revision", ops: []history.Operation{opened, seven, denied(9, 0, 1, "c>d:1"), after}},
		{name: "since before the first read", ops: []history.Operation{balances(2, "a=43,b=57,c=0,d=9"), denied(9, 2, 1, "b>c:1"), moved(3, 2, "a>b:1"), balances(4, "a=42,b=58,c=0,d=9")}},
		{name: "others had changed", kinds: wrong, ops: []history.Operation{opened, seven, denied(9, 2, 1, "d>c:1"), after}},
		{name: "nothing had changed since a later read", kinds: wrong, ops: []history.Operation{opened, seven, after, denied(9, 3, 3, "a>b:1"), balances(4, "a=43,b=57,c=0,d=9")}},
		{name: "denied but executed", kinds: []string{check.FailedButExecuted}, ops: []history.Operation{opened, seven, denied(9, 3, 1, "d>c:1"), balances(4, "a=43,b=57,c=1,d=8")}},
		{name: "nothing at all had changed", kinds: wrong, ops: append(all, opened, balances(1, opened.Answer))},
	}, check.Transfers)
}

// If a read can be explained by some set of transfers with unknown outcomes, the checker finds such
// a set. The choice of set does not affect later reads.
func TestTransfersCheckerMatchesUnknownOutcomesToReads(t *testing.T) {
	unresolved := func(id, since uint64, argument string) history.Operation {
		return with(moved(id, since, argument), unknownRevision)
	}
	opened := balances(5, "a=100,b=100,c=100,d=100")
	maybe := []history.Operation{opened, unresolved(11, 5, "a>d:3"), unresolved(12, 5, "a>b:3"), unresolved(13, 5, "c>d:3"), unresolved(14, 5, "c>b:3")}
	both := append(maybe[:4:4], balances(7, "a=97,b=103,c=97,d=103"))
	either := append(maybe[:5:5], balances(7, "a=97,b=103,c=97,d=103"))
	twins := []history.Operation{opened, unresolved(11, 5, "a>b:3"), unresolved(12, 5, "a>b:3"), balances(7, "a=97,b=103,c=100,d=100")}
	runCases(t, []historyCase{
		{name: "the last two ran", ops: both},
		{name: "either two ran", ops: append(either[:6:6], moved(8, 7, "a>d:1"), moved(9, 7, "b>c:1"), balances(10, "a=96,b=102,c=98,d=104"))},
		{name: "one of two equal ones ran", ops: append(twins[:4:4], moved(8, 7, "b>a:3"), balances(9, "a=100,b=100,c=100,d=100"))},
		{name: "one after the other", ops: []history.Operation{opened, unresolved(11, 5, "a>b:3"), balances(7, "a=97,b=103,c=100,d=100"), unresolved(12, 7, "a>b:3"), balances(9, "a=94,b=106,c=100,d=100")}},
		{name: "both of two equal ones ran", kinds: []string{check.WrongBalance}, ops: append(twins[:3:3], balances(7, "a=94,b=106,c=100,d=100"))},
		{name: "both ran, one late", kinds: []string{check.DuplicateEffect}, ops: append(twins[:4:4], balances(9, "a=94,b=106,c=100,d=100"))},
		{name: "two with a common account", kinds: []string{check.WrongBalance}, ops: append(maybe[:5:5], balances(7, "a=94,b=103,c=100,d=103"))},
	}, check.Transfers)
}

// The checker does not try all subsets of transfers. In this test, hundreds of transfers each
// explain part of the read, but no set of them explains the whole read.
func TestTransfersCheckerAvoidsExponentialSearch(t *testing.T) {
	var before, after []string
	for i := range 40 {
		before = append(before, fmt.Sprintf("%02d=9", i))
		after = append(after, fmt.Sprintf("%02d=%d", i, []int{8, 10}[i%2]))
	}
	ops := []history.Operation{balances(1, strings.Join(before, ",")), balances(2, strings.Join(after, ","))}
	for from := 0; from < 40; from += 2 {
		for to := 3; to < 40; to += 2 { // no transfer pays account 01
			ops = append(ops, with(moved(uint64(1000+100*from+to), 1, fmt.Sprintf("%02d>%02d:1", from, to)), unknownRevision))
		}
	}
	began := cpuTime(t)
	require.Equal(t, history.Fail, check.Transfers(ops).Result)
	require.Less(t, cpuTime(t)-began, 5*time.Second)
}

// bankModel simulates a bank whose clients read the balances and then transfer money if the
// accounts are unchanged.
type bankModel struct {
	*simulator
	balance, changed [4]int64
	revision         uint64
	read             [3]uint64 // the revision that each client last read
	late             []history.Operation
	// Returns how many times a valid transfer is applied. A negative result makes the transfer's
	// comparison fail.
	times func() int
}

func (b *bankModel) readBalances(client int) {
	op := b.begin(history.Balances, "bank")
	op.Answer = fmt.Sprintf("0=%d,1=%d,2=%d,3=%d", b.balance[0], b.balance[1], b.balance[2], b.balance[3])
	op.Revision, b.read[client] = b.revision, b.revision
	b.record(op)
}

// move sends a random transfer. A transfer that gets no response may run immediately, later or
// never.
func (b *bankModel) move(client int) {
	op := b.begin(history.Transfer, "bank")
	from := b.IntN(4)
	// Use a small range of amounts, so that identical transfers are common.
	op.Argument = fmt.Sprintf("%d>%d:%d", from, (from+1+b.IntN(3))%4, 1+b.IntN(3))
	op.Expect = strconv.FormatUint(b.read[client], 10)
	if b.chance(b.unknown) {
		op.Outcome, op.End = history.Unknown, 0
		if !b.chance(b.dropped) {
			b.late = append(b.late, op)
		}
	} else if b.run(op) {
		op.Revision = b.revision
	} else {
		op.Outcome, op.Code, op.Revision = history.Failed, check.CompareFailed, b.revision
	}
	b.record(op)
}

// run applies a transfer unless one of its accounts has changed, and reports whether it did.
func (b *bankModel) run(op history.Operation) bool {
	var from, to, amount, since int64
	_, _ = fmt.Sscanf(op.Argument+" "+op.Expect, "%d>%d:%d %d", &from, &to, &amount, &since)
	if b.changed[from] > since || b.changed[to] > since {
		return false
	}
	times := b.times()
	if times < 0 {
		return false
	}
	b.revision++
	b.changed[from], b.changed[to] = int64(b.revision), int64(b.revision)
	for range times {
		b.balance[from] -= amount
		b.balance[to] += amount
	}
	return true
}

// bankRun generates a bank history. The given function returns how many times each transfer is
// applied.
func bankRun(w *simulator, steps int, times func() int) []history.Operation {
	b := &bankModel{simulator: w, revision: 1, balance: [4]int64{100, 100, 100, 100}, times: times}
	for client := range b.read {
		b.readBalances(client)
	}
	for range steps {
		client := w.IntN(len(b.read))
		b.move(client)
		b.readBalances(client)
		if len(b.late) > 0 && w.chance(0.3) {
			b.run(b.late[0])
			b.late = b.late[1:]
		}
	}
	w.finish(func(string) *history.Operation { b.readBalances(0); return &w.ops[len(w.ops)-1] }, "bank")
	w.Shuffle(len(w.ops), func(i, j int) { w.ops[i], w.ops[j] = w.ops[j], w.ops[i] })
	return w.ops
}

// A correct bank passes, no matter how many outcomes are unknown. A bank that loses, repeats or
// wrongly rejects a single transfer always fails.
func TestTransfersCheckerDetectsOneWrongTransferInRandomHistories(t *testing.T) {
	for seed := range uint64(slow.Cases(t, 1000)) {
		w := newSimulator(seed)
		w.unknown = 0.3
		v := check.Transfers(bankRun(w, 60, func() int { return 1 }))
		require.Equal(t, history.Pass, v.Result, "seed %d: %+v", seed, v)
		for _, wrong := range []int{-1, 0, 2} {
			w, count := newSimulator(seed), 0
			// Disable unknown outcomes. Otherwise a lost or repeated transfer could be mistaken for
			// a transfer with an unknown outcome that never ran or ran late.
			w.unknown = 0
			v := check.Transfers(bankRun(w, 60, func() int {
				if count++; count == 10 {
					return wrong
				}
				return 1
			}))
			require.Equal(t, history.Fail, v.Result, "seed %d, %d times: %+v", seed, wrong, v)
		}
	}
}

// Checking a history of the length that a soak run produces takes little CPU time.
func TestTransfersCheckerHandlesLongHistoryQuickly(t *testing.T) {
	slow.Test(t)
	w := newSimulator(1)
	ops := bankRun(w, 50_000, func() int { return 1 })
	began := cpuTime(t)
	require.Equal(t, history.Pass, check.Transfers(ops).Result)
	require.Less(t, cpuTime(t)-began, 10*time.Second)
}
