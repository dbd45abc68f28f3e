package nodetest

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestLockIsGrantedInArrivalOrder(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		holder := f.mustLock(f.Client)
		var waiters []<-chan acquisition
		for range 2*watchedPredecessors + 3 {
			waiters = append(waiters, f.enqueue(t.Context(), f.Client))
		}
		for i, waiter := range waiters {
			synctest.Wait()
			for _, later := range waiters[i:] {
				require.Empty(t, later)
			}
			require.NoError(t, holder.Unlock(t.Context()))
			require.Equal(t, context.Canceled, context.Cause(holder.Context()))
			next := receiveSoon(t, waiter)
			require.NoError(t, next.err)
			require.Greater(t, next.lock.Token(), holder.Token())
			holder = next.lock
		}
		require.Equal(t, []string{holder.Key()}, f.queue())
		require.Equal(t, 1, f.registrations(), "locks with one TTL share a registration")
	})
}

func TestLockExcludesConcurrentHolders(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		var workers sync.WaitGroup
		for range 12 {
			c := f.another()
			workers.Go(func() {
				for range 3 {
					l := f.mustLock(c)
					n, _ := strconv.Atoi(f.value("counter"))
					_, err := l.Put(l.Context(), "counter", []byte(strconv.Itoa(n+1)))
					assert.NoError(t, err)
					assert.NoError(t, l.Unlock(t.Context()))
				}
			})
		}
		workers.Wait()
		require.Equal(t, "36", f.value("counter"))
	})
}

// A waiter initially knows only its nearest predecessors. When they leave the queue, it must keep
// waiting for the keys further ahead.
func TestLockKeepsWaitingWhenWaitersAheadGiveUp(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		holder := f.mustLock(f.Client)
		impatient, giveUp := context.WithCancel(t.Context())
		var leaving []<-chan acquisition
		for range watchedPredecessors + 2 {
			leaving = append(leaving, f.enqueue(impatient, f.Client))
		}
		last := f.enqueue(t.Context(), f.Client)
		giveUp()
		for _, waiter := range leaving {
			err := receiveSoon(t, waiter).err
			require.ErrorIs(t, err, ErrLockHeld)
			require.ErrorIs(t, err, context.Canceled)
		}
		f.awaitQueue(2)
		requireWaiting(t, last)
		require.NoError(t, holder.Unlock(t.Context()))
		require.NoError(t, receiveSoon(t, last).err)
	})
}

func TestTryLock(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.store("job#00000000000000000000", "not part of the queue")
		holder, err := f.TryLock(t.Context(), "job")
		require.NoError(t, err)
		for range 15 { // Rejected attempts must not count as keepalives.
			_, err = f.TryLock(t.Context(), "job")
			require.ErrorIs(t, err, ErrLockHeld)
			<-time.After(time.Second)
		}
		require.NoError(t, holder.Unlock(t.Context()))
		require.NoError(t, holder.Unlock(t.Context()))
		_, err = f.TryLock(t.Context(), "job")
		require.NoError(t, err)
	})
}

func TestLockContextIsCancelledBeforeNextHolderGetsTheLock(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink()
		holder := f.mustLock(c)
		waiter := f.enqueue(t.Context(), f.Client)
		<-time.After(2 * DefaultLockTTL)
		require.NoError(t, holder.Context().Err())
		done := holder.Context().Done()
		link.Cut()
		receiveSoon(t, done)
		require.Len(t, f.queue(), 2, "the cluster has not expired the holder yet")
		require.ErrorIs(t, context.Cause(holder.Context()), ErrLockLost)
		next := receiveSoon(t, waiter)
		require.NoError(t, next.err)

		link.Heal()
		_, err := holder.Put(t.Context(), "data", []byte("stale"))
		require.ErrorIs(t, err, ErrLockLost)
		require.Equal(t, NotApplied, OutcomeOf(err))
		require.Empty(t, f.value("data"))
		require.ErrorIs(t, holder.Unlock(t.Context()), ErrLockLost)
		require.NoError(t, next.lock.Unlock(t.Context()))
		require.NoError(t, f.mustLock(c).Context().Err(), "a later call registers again")
	})
}

func TestWaiterThatLostItsPlaceGetsNoLock(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		holder := f.mustLock(f.Client)
		c, link := f.overFaultyLink()
		unreachable := f.enqueue(t.Context(), c)
		link.Cut()
		require.ErrorIs(t, receiveSoon(t, unreachable).err, ErrLockLost)
		f.awaitQueue(1)

		deleted := f.enqueue(t.Context(), f.Client)
		_, err := f.DeletePrefix(t.Context(), "job#")
		require.NoError(t, err)
		require.ErrorIs(t, receiveSoon(t, deleted).err, ErrLockLost)
		receiveSoon(t, holder.Context().Done())
		require.ErrorIs(t, holder.Unlock(t.Context()), ErrLockLost)
	})
}

func TestFailedLockAndUnlockCallsLeaveNoKeyInTheQueue(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink()
		other, err := c.Lock(t.Context(), "other")
		require.NoError(t, err)

		link.LoseResponses()
		_, err = c.Lock(within(t, 100*time.Millisecond), "job")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, NotApplied, OutcomeOf(err))
		require.Len(t, f.queue(), 1, "the join was applied")
		link.Heal()
		f.awaitQueue(0)

		l := f.mustLock(c)
		link.Cut()
		require.Error(t, l.Unlock(within(t, 100*time.Millisecond)))
		link.Heal()
		f.awaitQueue(0)
		require.NoError(t, other.Context().Err(), "the registration stayed alive")
	})
}

func TestLockRegistrationsEndWhenIdleOrWhenClientCloses(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c := f.another(WithJournal(filepath.Join(t.TempDir(), "journal")))
		require.NoError(t, f.mustLock(c, LockTTL(MaxLockTTL)).Unlock(t.Context()))
		held := f.mustLock(c, LockTTL(MaxLockTTL/2))
		require.Equal(t, 2, f.registrations())
		<-time.After(lockClientIdle + time.Second)
		require.Equal(t, 1, f.registrations())

		waiter := f.enqueue(t.Context(), c, LockTTL(MaxLockTTL/2))
		require.NoError(t, c.Close(t.Context()))
		require.Empty(t, f.queue())
		require.Zero(t, f.registrations())
		require.ErrorIs(t, context.Cause(held.Context()), ErrLockLost)
		require.ErrorIs(t, receiveSoon(t, waiter).err, ErrClosed)
		_, err := c.Lock(t.Context(), "job")
		require.ErrorIs(t, err, ErrClosed)
	})
}

func TestFencedWritesBehaveLikeUnfencedWrites(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		writes := []func(Commands) (any, error){
			func(c Commands) (any, error) { r, err := c.Put(ctx, "k", []byte("1")); return r.Previous, err },
			func(c Commands) (any, error) { r, err := c.Increment(ctx, "k", 2); return r.Value, err },
			func(c Commands) (any, error) { r, err := c.IncrementWithMin(ctx, "k", -9, 0); return r.Value, err },
			func(c Commands) (any, error) { r, err := c.Append(ctx, "k", []byte("x")); return r.Length, err },
			func(c Commands) (any, error) {
				r, err := c.CompareAndSwap(ctx, Absent("k"), nil)
				return r.Previous, err
			},
			func(c Commands) (any, error) { r, err := c.Txn().If(Absent("k")).Commit(ctx); return r.Ops, err },
			func(c Commands) (any, error) {
				r, err := c.Txn().If(Absent("k")).Else(OpIncrement("k2", 1)).Commit(ctx)
				return r.Ops, err
			},
			func(c Commands) (any, error) {
				r, err := c.Put(ctx, "k3", nil, Ephemeral())
				return r.Lifetime != nil, err
			},
			func(c Commands) (any, error) { r, err := c.Delete(ctx, "k"); return r.Deleted, err },
			func(c Commands) (any, error) { r, err := c.DeletePrefix(ctx, "k"); return r.Deleted, err },
		}
		run := func(c Commands) (results []any) {
			for _, write := range writes {
				value, err := write(c)
				results = append(results, value, fmt.Sprint(err))
			}
			return results
		}
		l := f.mustLock(f.Client)
		require.Equal(t, run(f.Commands), run(l.Commands))
		_, err := l.SetSettings(ctx, map[string]uint64{"page_keys": 5})
		require.ErrorIs(t, err, ErrInvalid)

		require.NoError(t, l.Unlock(ctx))
		for i, write := range writes {
			_, err := write(l.Commands)
			require.ErrorIs(t, err, ErrLockLost, i)
		}
	})
}

func TestOpCheckLockFencesAMessage(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		l := f.mustLock(f.Client)
		process := func(key string) error {
			_, err := f.Consumer("c").Process(t.Context(), Message{Key: key}, f.Txn().Then(OpCheckLock(l.Key()), OpIncrement("n", 1)))
			return err
		}
		require.NoError(t, process("first"))
		require.NoError(t, l.Unlock(t.Context()))
		require.ErrorIs(t, process("second"), ErrLockLost)
		require.Equal(t, "1", f.value("n"))
	})
}

func TestLockRejectsInvalidArguments(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		_, err := f.Lock(t.Context(), "")
		require.ErrorIs(t, err, ErrKeyEmpty)
		_, err = f.Lock(t.Context(), strings.Repeat("n", 5000))
		require.ErrorIs(t, err, ErrKeyTooLong)
		for _, ttl := range []time.Duration{-1, 0, MinLockTTL - 1, MaxLockTTL + 1} {
			_, err = f.Lock(t.Context(), "job", LockTTL(ttl))
			require.ErrorContains(t, err, "invalid lock TTL")
		}
	})
}

func TestMessageRejectsATransactionWhoseFenceItWouldIgnore(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		lock := f.mustLock(f.Client)
		require.NoError(t, lock.Unlock(t.Context()))
		for _, c := range []Commands{lock.Commands, f.Fenced(lock.Key())} {
			_, err := f.Consumer("c").Process(t.Context(), payment, c.Txn().Then(OpPut("k", []byte("v"))))
			requireNotApplied(t, ErrInvalid, err)
			require.ErrorContains(t, err, "OpCheckLock")
		}
		require.Empty(t, f.value("k"))
	})
}

// waiterSpy records what a client reads and watches.
type waiterSpy struct {
	grpc.ClientStream
	reads   *atomic.Int64
	watched *atomic.Value // the first key of the latest watch
}

func (s waiterSpy) SendMsg(m any) error {
	switch m := m.(type) {
	case *kvoncev1.WatchRequest:
		s.watched.Store(string(m.GetStart()))
	case *kvoncev1.SessionRequest:
		for _, r := range m.GetRequests() {
			if r.GetRead() != nil {
				s.reads.Add(1)
			}
		}
	}
	return s.ClientStream.SendMsg(m)
}

func TestWaiterReadsOnlyItsNearestPredecessors(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		var reads atomic.Int64
		var watched atomic.Value
		spy := func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
			o ...grpc.CallOption) (grpc.ClientStream, error) {
			s, err := open(ctx, d, cc, method, o...)
			return waiterSpy{s, &reads, &watched}, err
		}
		f.mustLock(f.Client)
		f.set("page_keys", watchedPredecessors+2)
		for range 5 * watchedPredecessors {
			f.enqueue(t.Context(), f.Client)
		}
		ahead := f.queue()
		f.enqueue(t.Context(), f.another(WithDialOptions(grpc.WithChainStreamInterceptor(spy))))
		time.Sleep(time.Second)
		require.Equal(t, ahead[len(ahead)-watchedPredecessors], watched.Load())

		require.NoError(t, errOf(f.Delete(t.Context(), ahead[len(ahead)-1])))
		time.Sleep(time.Second)
		require.Equal(t, ahead[len(ahead)-1-watchedPredecessors], watched.Load())
		require.EqualValues(t, 1, reads.Load())
	})
}
