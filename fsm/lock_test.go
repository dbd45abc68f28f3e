package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func join(name string) Op { return Op{Kind: JoinLock, Key: []byte(name)} }

// queue joins a lock's queue and returns the new key.
func (o *owner) queue(name string) string {
	a := o.do(join(name))
	require.Equal(o.w.t, NoFailure, a.Failure)
	require.EqualValues(o.w.t, a.Revision, a.Ops[0].Number)
	return lockKey(name, a.Revision)
}

func (w *world) writeThrough(key, value string) Failure {
	return w.run(txnOf(Op{Kind: CheckLock, Key: []byte(key)}, put("data", value))).Failure
}

func TestCheckLockSucceedsOnlyForLockHolder(t *testing.T) {
	w := newLevel3World(t)
	paused, next := w.newOwner(1, 5000), w.newOwner(2, 60_000)
	first, second := paused.queue("job"), next.queue("job")
	require.Less(t, first, second)
	require.Equal(t, LockHeld, next.do(Op{Kind: TryLock, Key: []byte("job")}).Failure)
	require.Equal(t, NoFailure, w.writeThrough(first, "first"))
	require.Equal(t, LockLost, w.writeThrough(second, "too early"))

	w.advanceTime(5000)
	require.Equal(t, NoFailure, w.writeThrough(second, "second"))
	require.Equal(t, LockLost, w.writeThrough(first, "too late"))
	require.Equal(t, LockLost, w.writeThrough("data", "not a lock"))
	require.Equal(t, "second", w.value("data"))

	w.run(opCommand(remove(second)))
	w.run(opCommand(put(second, "")))
	require.Equal(t, LockLost, w.writeThrough(second, "recreated"))
	require.Equal(t, NoFailure, next.do(Op{Kind: TryLock, Key: []byte("job")}).Failure)
}

func TestJoinLockReturnsNearestPredecessors(t *testing.T) {
	w := newLevel3World(t)
	o := w.newOwner(1, 5000)
	o.do(put("job#0", ""), put("job#note", ""), join("job#nested"), join("jobs"))
	var queue []KeyValue
	for i := range maxPredecessors + 3 {
		a := o.do(join("job"))
		require.Equal(t, i > maxPredecessors, a.Ops[0].More)
		require.Len(t, a.Ops[0].Keys, min(i, maxPredecessors))
		for j, kv := range a.Ops[0].Keys {
			require.Equal(t, queue[max(0, i-maxPredecessors)+j].Key, kv.Key)
		}
		queue = append(queue, KeyValue{Key: []byte(lockKey("job", a.Revision))})
	}
}

func TestInvalidJoinLockIsRejected(t *testing.T) {
	w := newLevel3World(t, Change{MaxKeyBytes, 30})
	o := w.newOwner(1, MaxLockTTL)
	require.Equal(t, KeyEmpty, o.do(join("")).Failure)
	require.Equal(t, KeyTooLong, o.do(join("0123456789")).Failure)
	require.Equal(t, InvalidCommand, o.do(join("a"), join("a")).Failure)
	require.Equal(t, InvalidCommand, w.newOwner(2, MaxLockTTL+1).do(join("a")).Failure)
	require.Zero(t, w.s.Keys())
}

func TestRestoreReleasesLocksAndSuspendsLockingForMaxTTL(t *testing.T) {
	w := newLevel3World(t)
	o := w.newOwner(1, 5000)
	o.do(ephemeral("member", "v"), put("plain", "v"))
	old := o.queue("job")
	w.s.Restore(w.s.ClusterName(), ID{9})
	w.s = restored(t, snapshotOf(t, w.s))
	require.Equal(t, 1, w.s.Keys())
	began := w.s.Time()
	require.Equal(t, LockLost, w.writeThrough(old, "late"))

	w.advanceTime(began + MaxLockTTL - 10 - w.s.Time())
	o = w.newOwner(2, 5000)
	a := o.do(join("job"))
	require.Equal(t, LocksSuspended, a.Failure)
	require.Equal(t, began+MaxLockTTL-w.s.Time(), a.Limit)
	require.Equal(t, NoFailure, o.do(ephemeral("member", "v")).Failure)
	w.advanceTime(10)
	require.Greater(t, o.queue("job"), old)
}
