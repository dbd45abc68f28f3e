package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func worldAt(t testing.TB, level uint64, changes ...Change) *world {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: level})
	require.Equal(t, NoFailure, w.run(&Command{Kind: SetSettings, Changes: changes}).Failure)
	return w
}

// backlogItems exceeds the number of entries in any test below, so a backlog never drains there.
const backlogItems = 40

func (w *world) finishMessages(consumer string, count, resultBytes int) {
	for i := range count {
		require.Equal(w.t, NoFailure, w.run(processFor(inbox.ScopeUser, consumer, fmt.Sprint(i), resultBytes)).Failure)
	}
}

func (w *world) records(consumer string) uint64 {
	return w.s.Inbox().ConsumerUsage(inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: consumer}).Records
}

// backlogs holds functions that create many items of one kind, which all expire after a second.
var backlogs = map[string]func(*world){
	"messages": func(w *world) { w.finishMessages("backlog", backlogItems, 0) },
	"keys": func(w *world) {
		for i := range backlogItems {
			w.run(opCommand(Op{Kind: Put, Key: fmt.Append(nil, i), TTL: second}))
		}
	},
	"tombstones": func(w *world) {
		for i := range backlogItems {
			e := w.newOwner(uint64(100+i), minute).closing()
			e.Items[0].Close.Unresolved = true
			w.apply(e)
		}
	},
}

func TestExpiryBacklogDoesNotKeepADeadHoldersLock(t *testing.T) {
	for name, fill := range backlogs {
		for level, want := range map[uint64]Failure{3: LockHeld, fairExpiryLevel: NoFailure} {
			w := worldAt(t, level, Change{RemovalsPerEntry, 1}, Change{InboxRetention, second}, Change{TombstoneSpan, second})
			fill(w)
			w.newOwner(1, 5000).queue("job")
			next := w.newOwner(2, minute)
			w.advanceTime(5000)
			require.True(t, w.s.Overdue(), name)
			require.Equal(t, want, next.do(Op{Kind: TryLock, Key: []byte("job")}).Failure, "%s at level %d", name, level)
		}
	}
}

func TestExpiryBacklogDoesNotDelayOtherKindsOrConsumers(t *testing.T) {
	for name, fill := range backlogs {
		w := worldAt(t, fairExpiryLevel, Change{RemovalsPerEntry, 1}, Change{InboxRetention, second},
			Change{TombstoneSpan, second})
		fill(w)
		w.advanceTime(2000)
		w.finishMessages("quiet", 1, 0)
		w.run(opCommand(Op{Kind: Put, Key: []byte("session"), TTL: second}))
		keys := w.s.Keys()
		w.advanceTime(4000)
		require.True(t, w.s.Overdue(), name)
		require.Zero(t, w.records("quiet"), name)
		require.Less(t, w.s.Keys(), keys, name)
	}
}

func TestConsumersTakeTurnsWhenLargeResultsExpire(t *testing.T) {
	w := worldAt(t, fairExpiryLevel, Change{InboxRetention, second})
	w.finishMessages("large", 30, mib-100)
	w.advanceTime(500)
	w.finishMessages("quiet", 1, 0)
	w.advanceTime(4000)
	require.Zero(t, w.records("quiet"))
	require.NotZero(t, w.records("large"), "one entry removes only about 8 MiB")
}

func TestOneConsumerGetsTheRemovalsThatOthersDoNotNeed(t *testing.T) {
	w := worldAt(t, fairExpiryLevel, Change{RemovalsPerEntry, 10}, Change{InboxRetention, second})
	w.finishMessages("backlog", backlogItems, 0)
	w.finishMessages("quiet", 1, 0)
	w.advanceTime(1000)
	require.Zero(t, w.records("quiet"))
	require.EqualValues(t, backlogItems-9, w.records("backlog"))
}
