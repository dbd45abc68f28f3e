package check_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// lockRun is a correct history: the holder of token 2 is paused, and its write is rejected.
type lockRun struct {
	holds, writes []history.Operation
	ledger        history.Operation
	events        []history.Event
}

func newLockRun() *lockRun {
	hold := func(token uint64, start, granted, live int64) history.Operation {
		return history.Operation{Kind: history.Hold, Outcome: history.Applied, Start: start, End: granted,
			Lock: &history.LockRecord{Token: token, LiveUntil: live}}
	}
	return &lockRun{
		holds: []history.Operation{hold(1, 1, 10, 19), hold(2, 2, 20, 25), hold(4, 3, 30, 39)},
		writes: []history.Operation{
			{Kind: history.LockedWrite, Key: "w1", Number: 1, Start: 11, Outcome: history.Unknown, Lock: &history.LockRecord{Token: 1}},
			{Kind: history.LockedWrite, Key: "w2", Number: 2, Start: 21, Outcome: history.Failed, Code: "LOCK_LOST", Index: 9,
				Lock: &history.LockRecord{Token: 2, DelayedUntil: 31}},
			{Kind: history.LockedWrite, Key: "w3", Number: 2, Start: 32, Outcome: history.Applied, Revision: 7, Lock: &history.LockRecord{Token: 4}},
		},
		ledger: history.Operation{Kind: history.Ledger, Key: history.LockLedger, Outcome: history.Applied, Number: 2,
			Revisions: map[string]uint64{"w1": 3, "w3": 7}},
	}
}

func (r *lockRun) verdict() history.CheckerReport {
	return check.Locks(append(append(r.holds, r.writes...), r.ledger), r.events, check.Expect{LateWrites: 1})
}

func TestLocksCheckerAcceptsCorrectHistories(t *testing.T) {
	r := newLockRun()
	require.Equal(t, history.Pass, r.verdict().Result, r.verdict())
	r.events = []history.Event{{Type: history.Rebuilt, At: 40}}
	r.holds = append(r.holds, history.Operation{Kind: history.Hold, Outcome: history.Applied, Start: 50,
		End: int64(61 * time.Second), Lock: &history.LockRecord{Token: 9}})
	require.Equal(t, history.Pass, r.verdict().Result, "the suspension is over")
}

func TestLocksCheckerAllowsOverlappingHoldersOnlyWhileAClockDriftsExcessively(t *testing.T) {
	for _, c := range []struct {
		fault    string
		from, to int64
		want     history.Result
	}{
		{history.ExcessiveDrift, 12, 15, history.Pass},
		{history.ExcessiveDrift, 0, 40, history.Pass},
		{history.ExcessiveDrift, 0, 0, history.Fail},
		{history.ExcessiveDrift, 25, 40, history.Fail},
		{"drift", 0, 40, history.Fail},
	} {
		r := newLockRun()
		r.holds[0].Lock.LiveUntil = 21
		r.events = []history.Event{{Type: history.FaultInjected, Fault: c.fault, At: c.from},
			{Type: history.FaultHealed, Fault: c.fault, At: c.to}}
		require.Equal(t, c.want, r.verdict().Result, c)
	}
}

func TestLocksCheckerIsUndecidedUnlessClusterRejectsLateWrite(t *testing.T) {
	for name, weaken := range map[string]func(*lockRun){
		"rejected by the library": func(r *lockRun) { r.writes[1].Index = 0 },
		"not late":                func(r *lockRun) { r.writes[1].Lock.DelayedUntil = 0 },
		"no ledger":               func(r *lockRun) { r.ledger.Outcome = history.Failed },
	} {
		r := newLockRun()
		weaken(r)
		require.Equal(t, history.Undecided, r.verdict().Result, name)
	}
}

func TestLocksCheckerDetectsViolations(t *testing.T) {
	applyLateWrite := func(r *lockRun, revision uint64) {
		r.writes[1].Outcome, r.ledger.Revisions["w2"] = history.Unknown, revision
	}
	for name, c := range map[string]struct {
		kind    string
		corrupt func(*lockRun)
	}{
		"context outlives the lock": {check.TwoHolders, func(r *lockRun) { r.holds[0].Lock.LiveUntil = 21 }},
		"token reused":              {check.FenceReused, func(r *lockRun) { r.holds[1].Lock.Token = 1 }},
		"token decreases":           {check.FenceDecreased, func(r *lockRun) { r.holds[2].Lock.Token, r.holds[2].Start = 0, 29 }},
		"late write, exact count": {check.LateWriteApplied, func(r *lockRun) {
			applyLateWrite(r, 6)
			r.writes[2].Number, r.ledger.Number = 3, 3
		}},
		"write after a successor's": {check.LateWriteApplied, func(r *lockRun) {
			applyLateWrite(r, 8)
			r.writes[1].Lock.DelayedUntil = 0
		}},
		"lost update":          {check.WrongCount, func(r *lockRun) { r.writes[2].Number = 1 }},
		"wrong final value":    {check.WrongCount, func(r *lockRun) { r.ledger.Number = 3 }},
		"rejected but applied": {check.FailedButExecuted, func(r *lockRun) { r.ledger.Revisions["w2"] = 8 }},
		"grant after a restore": {check.GrantedAfterRestore, func(r *lockRun) {
			r.events = []history.Event{{Type: history.Rebuilt, At: 2}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newLockRun()
			c.corrupt(r)
			requireViolation(t, r.verdict(), c.kind)
		})
	}
}
