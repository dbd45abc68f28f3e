package fairqueue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

var testLimits = Limits{BatchRequests: 1024, BatchBytes: 1 << 20}

func pushAll(t *testing.T, q *Queue, n int, x Proposal) {
	for range n {
		require.NoError(t, q.Push(x))
	}
}

// sessionsIn returns the session of each proposal in a batch.
func sessionsIn(b *Batch) (sessions []uint64) {
	for _, x := range b.Proposals {
		sessions = append(sessions, x.Caller.Session)
	}
	return sessions
}

func TestMessagesOfABatchCountTowardTheLimitOfAnEntry(t *testing.T) {
	q := New(testLimits)
	pushAll(t, q, 1, Proposal{})
	for range 2 {
		q.Finish(q.Next(), 0, time.Now())
		pushAll(t, q, 1, Proposal{Messages: 512})
	}
	pushAll(t, q, 4, Proposal{Messages: 512})
	require.Len(t, q.Next().Proposals, 2)
}

func TestCheapCallerWaitsOnlyForTheSlowBatchInFlight(t *testing.T) {
	const cheap = 100
	for name, workers := range map[string]uint64{"one client": 1, "many clients": 16} {
		t.Run(name, func(t *testing.T) {
			q := New(testLimits)
			for i := range uint64(16) {
				pushAll(t, q, 1, Proposal{Caller: Caller{Session: i % workers}, Messages: 1000})
			}
			for range 16 {
				slow := q.Next()
				require.Len(t, slow.Proposals, 1)
				require.Nil(t, q.Next(), "the other place in the pipeline stays free")
				pushAll(t, q, 1, Proposal{Caller: Caller{Session: cheap}})
				fast := q.Next()
				require.Equal(t, []uint64{cheap}, sessionsIn(fast))
				q.Finish(slow, 300*time.Millisecond, time.Now())
				q.Finish(fast, 0, time.Now())
			}
			require.True(t, q.Idle())
		})
	}
}

func TestEntriesAreSizedByMeasuredCost(t *testing.T) {
	q := New(testLimits)
	pushAll(t, q, 10_000, Proposal{})
	sizeAfter := func(entries int, perRequest time.Duration) (size int) {
		for range entries {
			b := q.Next()
			size = len(b.Proposals)
			q.Finish(b, time.Duration(size)*perRequest, time.Now())
		}
		return size
	}
	require.Equal(t, 1024, sizeAfter(2, requestCost))
	require.InDelta(t, 50, sizeAfter(2, time.Millisecond), 3)
	require.Equal(t, 1024, sizeAfter(4, requestCost), "full entries return when the requests are cheap again")
}

func TestCheapCallersAndKeepalivesCannotStarveAnExpensiveOne(t *testing.T) {
	q := New(testLimits)
	pushAll(t, q, 1, Proposal{Cost: time.Second})
	var served int
	for session := range uint64(2) {
		pushAll(t, q, 1, Proposal{Caller: Caller{Session: session + 1}})
		pushAll(t, q, 2000, Proposal{Keepalive: &fsm.Keepalive{}})
		b := q.Next()
		for _, x := range b.Proposals {
			served += int(x.Cost / time.Second)
		}
		q.Finish(b, 0, time.Now())
	}
	require.Equal(t, 1, served)
}

func TestAClientHasOneLaneThatOthersCannotUse(t *testing.T) {
	client := Caller{Client: 7, Secret: [32]byte{1}, Session: 1}
	reconnected, impostor := client, client
	reconnected.Session, reconnected.Address, impostor.Secret = 2, "b:1", [32]byte{2}
	require.Equal(t, client.laneKey(), reconnected.laneKey())
	require.NotEqual(t, client.laneKey(), impostor.laneKey())
}

func TestQueueReusesItsMemoryButKeepsNoRequest(t *testing.T) {
	q, x := New(testLimits), Proposal{Request: &fsm.Request{}}
	var last []Proposal
	require.Zero(t, testing.AllocsPerRun(10_000, func() {
		_ = q.Push(x)
		b := q.Next()
		last = b.Proposals
		q.Finish(b, 0, time.Now())
	}))
	require.Equal(t, []Proposal{{}}, last)
}

func TestIdleCallersAreForgotten(t *testing.T) {
	q, now := New(testLimits), time.Now()
	for session := range uint64(100) {
		pushAll(t, q, 1, Proposal{Caller: Caller{Session: session}})
		now = now.Add(sweepInterval)
		q.Finish(q.Next(), 0, now)
	}
	require.Len(t, q.lanes, 1)
}
