package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func tryLock(name string) Op { return Op{Kind: TryLock, Key: []byte(name)} }

func TestWriteToAQueueKeyKeepsItsOwner(t *testing.T) {
	for _, kind := range []Kind{Put, PutEphemeral} {
		w := worldAt(t, protectedQueueLevel)
		holder, other := w.newOwner(1, 5000), w.newOwner(2, minute)
		key := holder.queue("job")
		require.Equal(t, NoFailure, other.do(Op{Kind: kind, Key: []byte(key), Value: []byte("new address")}).Failure)
		require.Equal(t, "new address", w.value(key))
		require.Equal(t, NoFailure, w.writeThrough(key, "still held"))
		w.advanceTime(5000)
		require.Equal(t, NoFailure, other.do(tryLock("job")).Failure, "the lock ends with its holder")
	}
}

func TestQueueKeyCannotGetATTL(t *testing.T) {
	w := worldAt(t, protectedQueueLevel)
	key := w.newOwner(1, 5000).queue("job")
	a := w.run(opCommand(Op{Kind: Put, Key: []byte(key), TTL: hour}))
	require.Equal(t, InvalidCommand, a.Failure)
	require.Equal(t, DetailQueueKeyTTL, a.Detail)
}

func TestNoPlainWriteJoinsAQueue(t *testing.T) {
	for _, kind := range []Kind{Put, PutEphemeral, Increment, IncrementWithMin, Append} {
		w := worldAt(t, protectedQueueLevel)
		o := w.newOwner(1, minute)
		write := func(ahead uint64) Op { return Op{Kind: kind, Key: []byte(lockKey("order", w.s.Revision()+ahead))} }
		require.Equal(t, NoFailure, responseOf(t, w.apply(o.entry(opCommand(write(1))))[0]).Failure)
		before := w.s.Revision()
		a := o.do(write(2), write(1))
		require.Equal(t, before+3, a.Revision)
		var revisions []uint64
		for _, m := range w.s.Mutations() {
			revisions = append(revisions, m.Revision())
		}
		require.Equal(t, []uint64{before + 1, before + 2, before + 3}, slices.Compact(revisions), "watchers see no gap")
		require.Len(t, w.events(), 2)
		require.Equal(t, 3, w.s.Keys())
		require.Equal(t, NoFailure, o.do(tryLock("order")).Failure)
	}
}

func TestPermanentHolderFromLevel3StaysAndIsReported(t *testing.T) {
	w := worldAt(t, 3)
	key := w.newOwner(1, 5000).queue("job")
	w.run(opCommand(put(key, "permanent")))
	w.apply(&Entry{NewLevel: protectedQueueLevel})
	w.advanceTime(5000)
	w.s = restored(t, snapshotOf(t, w.s))
	next := w.newOwner(2, minute)
	require.Equal(t, LockHeld, next.do(tryLock("job")).Failure, "released clients see this key as the holder")
	count, token := w.s.Copy().UnownedQueueKeys()
	require.Equal(t, []any{1, key}, []any{count, lockKey("job", token)})

	w.run(txnOf(remove(key), put(key, "now plain data")))
	require.Equal(t, NoFailure, next.do(tryLock("job")).Failure)
	count, _ = w.s.UnownedQueueKeys()
	require.Zero(t, count)
}

func TestJoiningFailsClearlyIfADataKeyHasTheNextName(t *testing.T) {
	w := worldAt(t, protectedQueueLevel)
	w.run(opCommand(put(lockKey("order", 2), "data")))
	require.Equal(t, DetailQueueKeyTaken, w.newOwner(1, minute).do(join("order")).Detail)
	require.Equal(t, "data", w.value(lockKey("order", 2)))
}

// Old logs replay at their own level, so level 3 must keep these two results.
func TestPlainWriteJoinsAQueueAtLevel3(t *testing.T) {
	w := worldAt(t, protectedQueueLevel-1)
	revision := w.s.Revision() + 1
	require.Equal(t, revision, w.run(opCommand(put(lockKey("order", revision), "data"))).Revision)
	require.Equal(t, LockHeld, w.newOwner(1, minute).do(tryLock("order")).Failure)
}

func TestJoiningKeepsItsOldFailureAtLevel3(t *testing.T) {
	w := worldAt(t, protectedQueueLevel-1)
	w.run(opCommand(put(lockKey("order", 2), "data")))
	a := w.newOwner(1, minute).do(join("order"))
	require.Equal(t, InvalidCommand, a.Failure)
	require.Equal(t, "lock", a.Detail)
}

// scanQueue computes a queue as clients do, from all keys with the lock's prefix.
func scanQueue(s *State, name string) (queue []string, unowned int) {
	start, end := LockRange([]byte(name))
	ascendRange(s.keys.keys, start, end, func(r record) bool {
		if r.key == lockKey(name, r.create) {
			if !r.expired(s.time) {
				queue = append(queue, r.key)
			}
			if ownerOf(r.deadline) == 0 {
				unowned++
			}
		}
		return true
	})
	return queue, unowned
}

func TestQueueIndexAgreesWithTheKeys(t *testing.T) {
	slow.Property(t)
	names := []string{"a", "a#1", "a#" + lockKey("", 3)[1:]}
	rapid.Check(t, func(r *rapid.T) {
		w := worldAt(t, 3)
		owners := []*owner{w.newOwner(1, 5000), w.newOwner(2, minute)}
		op := rapid.Custom(func(r *rapid.T) Op {
			name := rapid.SampledFrom(names).Draw(r, "name")
			key := lockKey(name, rapid.Uint64Range(1, w.s.Revision()+1).Draw(r, "token"))
			return rapid.SampledFrom([]Op{join(name), join(name), put(key, ""), ephemeral(key, ""), remove(key),
				{Kind: Put, Key: []byte(key), TTL: second}, {Kind: DeleteRange, Key: []byte(key), End: []byte(name + "$")},
				{Kind: CheckLock, Key: []byte(key)}}).Draw(r, "op")
		})
		for range 25 {
			w.time += rapid.Uint64Range(0, 600).Draw(r, "delay")
			e := rapid.SampledFrom(owners).Draw(r, "owner").entry(txnOf(rapid.SliceOfN(op, 1, 3).Draw(r, "ops")...))
			e.NewLevel = rapid.SampledFrom([]uint64{0, 0, 0, 0, 0, 0, 0, 0, 0, protectedQueueLevel}).Draw(r, "level")
			w.apply(e)
			indexed, unowned := 0, 0
			for _, name := range names {
				queue, n := scanQueue(w.s, name)
				slices.Reverse(queue)
				require.Equal(r, queue, w.s.keysAhead(name, w.s.Revision()+1, len(queue)+1))
				indexed, unowned = indexed+len(queue), unowned+n
			}
			count, _ := w.s.UnownedQueueKeys()
			require.Equal(r, []int{indexed, unowned}, []int{w.s.keys.queues.all.Len(), count})
		}
	})
}

// The cost of acquiring a lock must not depend on the number of keys with its prefix.
func BenchmarkLockAmongDataKeys(b *testing.B) {
	for _, keys := range []int{0, 100_000} {
		b.Run(fmt.Sprint(keys), func(b *testing.B) {
			w := worldAt(b, FeatureLevel)
			for i := range keys {
				w.run(opCommand(put(fmt.Sprintf("job#-%d", i), "")))
			}
			o := w.newOwner(1, minute)
			for b.Loop() {
				o.do(remove(o.queue("job")))
			}
		})
	}
}
