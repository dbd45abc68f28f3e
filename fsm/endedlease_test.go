package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// grantOn requests a grant, and returns a call that presents it.
func (w *world) grantOn(begin inbox.Call, kind inbox.Kind) inbox.Call {
	command := message(begin)
	return inbox.Call{Kind: kind, Key: command.Inbox.Key, Fence: w.run(command).Inbox.Fence}
}

func (w *world) recordOf(key inbox.Key) *inbox.Record {
	record, exists := w.s.Inbox().Get(key)
	require.True(w.t, exists)
	return record
}

func TestFinishedRecordDropsItsOwnerAndLeaseFromLevel9(t *testing.T) {
	for level, dropped := range map[uint64]bool{8: false, 9: true} {
		w := worldAt(t, level)
		older := w.grantOn(accountUpdate(inbox.Begin, "older", 1), inbox.Complete)
		newer := w.grantOn(accountUpdate(inbox.Begin, "newer", 2), inbox.Complete)
		require.Equal(t, inbox.Processed, w.status(message(newer)))
		require.Equal(t, inbox.StaleMessage, w.status(message(older)))
		w.s = restored(t, snapshotOf(t, w.s))

		for _, complete := range []inbox.Call{older, newer} {
			record := w.recordOf(complete.Key)
			require.Equal(t, dropped, record.Owner == [16]byte{}, "level %d", level)
			require.Equal(t, dropped, record.Lease == 0, "level %d", level)
		}
		// The fencing token still identifies a holder that has lost its response.
		require.Equal(t, inbox.Duplicate, w.status(message(newer)))
		require.Equal(t, inbox.StaleMessage, w.status(message(older)))
		newer.Kind = inbox.Abandon
		require.Equal(t, inbox.Duplicate, w.status(message(newer)))
	}
}

func TestDeadRecordKeepsItsLease(t *testing.T) {
	w := worldAt(t, FeatureLevel)
	giveUp := w.grantOn(messageCall(inbox.Begin, "m", "x"), inbox.Abandon)
	giveUp.GiveUp = true
	require.Equal(t, inbox.DeadMessage, w.status(message(giveUp)))
	require.Positive(t, w.recordOf(giveUp.Key).Lease)
}

func TestReleasedMessageCanBeResolvedAtOnceFromLevel9(t *testing.T) {
	for _, level := range []uint64{8, 9} {
		for _, kind := range []inbox.Kind{inbox.Abandon, inbox.Release} {
			resolvable := level == 9 && kind == inbox.Release
			w := worldAt(t, level)
			begin := messageCall(inbox.Begin, "m", "x")
			begin.External = true
			report := w.grantOn(begin, kind)
			resolve := message(inbox.Call{Kind: inbox.Resolve, Key: report.Key, Verdict: inbox.WasNotApplied})
			require.Equal(t, inboxFailure(&inbox.Problem{Code: inbox.NotResolvable}).Failure, w.run(resolve).Failure)

			for range 2 { // The second call is a retry.
				require.Equal(t, inbox.UncertainMessage, w.status(message(report)))
			}
			require.Equal(t, inbox.UncertainMessage, w.status(message(begin)))
			require.Equal(t, resolvable, w.run(resolve).Failure == NoFailure, "level %d", level)
			report.Kind = inbox.Complete
			require.Equal(t, resolvable, w.status(message(report)) == inbox.Fenced, "level %d", level)
		}
	}
}
