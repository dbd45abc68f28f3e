package fairqueue

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

var bulkProposal = Proposal{Messages: 1000, MayWait: true}

// takeReady returns all proposals that may start now.
func takeReady(q *Queue) (all []Proposal) {
	for b := q.Next(); b != nil; b = q.Next() {
		all = append(all, b.Proposals...)
		q.Finish(b, 0, time.Now())
	}
	return all
}

func takeAfter(q *Queue, d time.Duration) []Proposal {
	time.Sleep(d)
	synctest.Wait()
	return takeReady(q)
}

// withPacedQueue runs a test in which a caller has done much work, and has ten batches waiting.
func withPacedQueue(t *testing.T, test func(*testing.T, *Queue)) {
	synctest.Test(t, func(t *testing.T) {
		q := New(testLimits)
		pushAll(t, q, 100, bulkProposal)
		require.Len(t, takeReady(q), 100)
		q.AddVotersBehind(1)
		pushAll(t, q, 10, bulkProposal)
		require.Empty(t, takeReady(q))
		test(t, q)
	})
}

func TestPacingLimitsSilenceAndDelay(t *testing.T) {
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		require.Len(t, takeAfter(q, 500*time.Millisecond), 1)
		require.Len(t, takeAfter(q, 1500*time.Millisecond), 9)
	})
}

func TestBusyCallersShareOneAllowance(t *testing.T) {
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		for session := range uint64(8) {
			pushAll(t, q, 10, Proposal{Caller: Caller{Session: 1 + session}, Messages: 500, MayWait: true})
		}
		takeReady(q)
		takeAfter(q, maxPaceGap)
		require.LessOrEqual(t, len(takeAfter(q, maxPaceGap)), 9+2, "one for each caller, and the shared ones")
	})
}

func TestPacingSparesLightCallersAndKeepalives(t *testing.T) {
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		for session := range uint64(2 * maxSkipped) {
			pushAll(t, q, 3, Proposal{Caller: Caller{Session: 2 + session}, Messages: 1000, MayWait: true})
		}
		takeReady(q)
		for range 3 {
			pushAll(t, q, 1, Proposal{Caller: Caller{Session: 1}, Messages: 256, MayWait: true})
			pushAll(t, q, 1, Proposal{Keepalive: &fsm.Keepalive{}})
			require.Len(t, takeReady(q), 2)
			time.Sleep(paceRecheck)
		}
	})
}

func TestNewHTTPConnectionDoesNotEscapePacing(t *testing.T) {
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		pushAll(t, q, 1, Proposal{Caller: Caller{Address: "127.0.0.1:1"}, Messages: 500, MayWait: true})
		require.Empty(t, takeReady(q))
		pushAll(t, q, 1, Proposal{Caller: Caller{Address: "127.0.0.1:2"}, Messages: 50, MayWait: true})
		require.Len(t, takeReady(q), 1)
	})
}

func TestRenewalTakesEarlierBatchesAlong(t *testing.T) {
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		pushAll(t, q, 1, Proposal{})
		pushAll(t, q, 1, bulkProposal)
		taken := takeAfter(q, paceRecheck)
		require.Len(t, taken, 11)
		require.Zero(t, taken[10].Messages, "the renewal keeps its place")
	})
}

func TestDelayedProposalsAreReleased(t *testing.T) {
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		q.AddVotersBehind(-1)
		require.Len(t, takeAfter(q, paceRecheck), 10)
	})
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		q.StartDraining()
		require.Len(t, takeAfter(q, paceRecheck), 10)
	})
	withPacedQueue(t, func(t *testing.T, q *Queue) {
		require.Len(t, q.Close(), 10)
		require.Empty(t, takeAfter(q, time.Minute))
	})
}

func TestLeasesAndAdministrationMayNotWait(t *testing.T) {
	for _, kind := range []fsm.Kind{fsm.SetSettings, fsm.SetAccess, fsm.ExpireClients, fsm.ResetClockMark} {
		require.False(t, MayWait(&fsm.Command{Kind: kind}), kind)
	}
	for _, kind := range []inbox.Kind{inbox.Begin, inbox.Extend, inbox.Complete} {
		require.False(t, MayWait(&fsm.Command{Inbox: &inbox.Call{Kind: kind}}), kind)
	}
	for _, kind := range []fsm.Kind{fsm.Put, fsm.Transaction, fsm.ProcessBatch, fsm.ImportItems} {
		require.True(t, MayWait(&fsm.Command{Kind: kind}), kind)
	}
}

func TestBatchesWithLeasesAreNotPaced(t *testing.T) {
	batchOf := func(calls ...inbox.Call) *fsm.Command {
		batch := &fsm.Command{Kind: fsm.ProcessBatch}
		for _, call := range calls {
			batch.Calls = append(batch.Calls, (&fsm.Command{Kind: fsm.Kind(call.Kind), Inbox: &call}).Encode())
		}
		return batch
	}
	process, complete := inbox.Call{Kind: inbox.Process}, inbox.Call{Kind: inbox.Complete}
	begins := batchOf(process, inbox.Call{Kind: inbox.Begin, Lease: 7000}, inbox.Call{Kind: inbox.Begin, Lease: 5000})
	require.True(t, MayWait(batchOf(process, process)))
	require.False(t, MayWait(batchOf(process, complete)))
	require.False(t, MayWait(begins))
	require.Equal(t, 7*time.Second, LeaseOf(begins, new(fsm.State)))
	require.Zero(t, LeaseOf(batchOf(process, complete), new(fsm.State)))
}
