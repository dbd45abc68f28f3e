package nodetest

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// countingRuns returns a handler that takes the given time, and then counts its message.
func countingRuns(runs *atomic.Int64, takes time.Duration) Handler {
	return func(ctx context.Context, w *Work) ([]byte, error) {
		runs.Add(1)
		time.Sleep(takes)
		return countMessage(ctx, w)
	}
}

// crashWhileHandling leaves a message as a worker with the default options does if it is killed.
func (f *inboxFixture) crashWhileHandling(name string, m Message) {
	worker := f.connect()
	_, err := worker.Consumer(name).Handle(f.t.Context(), m, preceded(testclient.DriverOf(worker).Stop, countMessage))
	require.ErrorIs(f.t, err, ErrClosed)
}

func TestHandleRunsNoHandlerForADuplicate(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const messages = 20
		var runs, duplicates atomic.Int64
		h := countingRuns(&runs, 3*defaultLease) // The lease must be renewed.
		deliver := func(key string) {
			receipt, err := f.Consumer("c").Handle(t.Context(), Message{Key: key}, h)
			assert.NoError(t, err)
			if receipt.Duplicate {
				duplicates.Add(1)
			}
		}
		var workers sync.WaitGroup
		for i := range messages {
			workers.Go(func() { deliver(strconv.Itoa(i)) })
			workers.Go(func() { deliver(strconv.Itoa(i)) })
		}
		workers.Wait()
		deliver("0")
		require.EqualValues(t, messages, runs.Load())
		require.EqualValues(t, messages+1, duplicates.Load())
		require.Equal(t, strconv.Itoa(messages), f.value("count"))
	})
}

func TestRunRunsNoHandlerForADuplicate(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, want := range map[string]int64{"plain": 20, "leaseless": 40} {
			var runs atomic.Int64
			source := sourcetest.New(t)
			source.Publish("m", 20, Envelope{})
			source.Publish("m", 20, Envelope{})
			runUntilEmpty(t, f.Consumer(mode, allModes[mode]...), source, countingRuns(&runs, time.Second))
			require.Equal(t, want, runs.Load(), mode)
		}
		require.Equal(t, "40", f.value("count"))
	})
}

func TestMessageIsNotOvertakenAfterACrash(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		first := Message{Key: "first", Entity: "account", Sequence: 1}
		second := Message{Key: "second", Entity: "account", Sequence: 2}
		f.crashWhileHandling("c", first)
		for _, m := range []Message{first, second} {
			out := handleOnce(t.Context(), f.Consumer("c"), m, applying(OpAppend("order", []byte(m.Key+" "))))
			require.NoError(t, out.err)
		}
		require.Equal(t, "first second ", f.value("order"))
	})
}

func TestHandleWaitsForItsEntityOnlyUntilItsDeadline(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var runs atomic.Int64
		handle := func(ctx context.Context, entity string, sequence uint64, takes time.Duration) *handled {
			m := Message{Key: fmt.Sprint(entity, sequence), Entity: entity, Sequence: sequence}
			return handleOnce(ctx, f.Consumer("c"), m, countingRuns(&runs, takes))
		}
		var hung sync.WaitGroup
		hung.Go(func() { assert.True(t, handle(t.Context(), "a", 1, 3*time.Minute).acked) })
		time.Sleep(time.Second)
		require.True(t, handle(within(t, time.Second), "b", 1, 0).acked)

		out := handle(within(t, 2*time.Minute), "a", 2, 0)
		requireNotApplied(t, context.DeadlineExceeded, out.err)
		require.Positive(t, out.delay)
		require.EqualValues(t, 2, runs.Load())
		require.Contains(t, f.log.String(), "waiting for an earlier call of Handle")
		hung.Wait()
	})
}

func TestHandleStopsWaitingForAnotherWorker(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		waitFor := func(ctx context.Context, name string, want error) time.Duration {
			start := time.Now()
			out := handleOnce(ctx, f.Consumer(name), payment, returning(errInjected))
			require.ErrorIs(t, out.err, want, name)
			require.Positive(t, out.delay, name)
			return time.Since(start)
		}

		_, _, err := f.Consumer("longer lease", WithLease(time.Minute)).Begin(t.Context(), payment)
		require.NoError(t, err)
		require.Less(t, waitFor(t.Context(), "longer lease", ErrInProgress), time.Second)

		f.crashWhileHandling("stopped", payment)
		_, err = f.Inbox().Stop(t.Context(), "stopped", payment.Key, "repair")
		require.NoError(t, err)
		require.Less(t, waitFor(t.Context(), "stopped", ErrStopped), time.Second)

		var hung sync.WaitGroup
		defer hung.Wait()
		hung.Go(func() {
			assert.True(t, handleOnce(t.Context(), f.Consumer("hung"), payment, countingRuns(new(atomic.Int64), 2*time.Minute)).acked)
		})
		time.Sleep(time.Second)
		require.Equal(t, 3*time.Second, waitFor(within(t, 3*time.Second), "hung", ErrInProgress))
		require.InDelta(t, maxWaitForHolder, waitFor(t.Context(), "hung", ErrInProgress), float64(2*time.Second))
	})
}

func TestHandleThatWasTakenOverReturnsTheOtherWorkersResult(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var rival sync.WaitGroup
		defer rival.Wait()
		var runs atomic.Int64
		stallRenewals := WithObserver(func(d Decision) {
			if d.Call == "extend" && runs.Load() == 0 {
				time.Sleep(2 * defaultLease)
			}
		})
		loseLease := func() {
			rival.Go(func() { handleOnce(t.Context(), f.Consumer("c"), payment, countingRuns(&runs, 20*time.Second)) })
			assert.Eventually(t, func() bool { return runs.Load() == 1 }, time.Minute, 10*time.Millisecond)
		}
		out := handleOnce(t.Context(), f.Consumer("c", stallRenewals), payment, preceded(loseLease, countMessage))
		require.NoError(t, out.err)
		require.True(t, out.receipt.Duplicate)
		require.Equal(t, "1", f.value("count"))
	})
}

func TestOneCrashMakesNoMessageRunAlone(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source := sourcetest.New(t)
		source.Publish("m", 8, Envelope{Redelivered: true})
		for i := range 8 {
			f.crashWhileHandling("c", Message{Key: fmt.Sprint("m", i)})
		}
		start := time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		var worker sync.WaitGroup
		worker.Go(func() { assert.NoError(t, f.Consumer("c").Run(ctx, source, countMessage)) })
		assert.Eventually(t, source.Empty, time.Minute, 10*time.Millisecond)
		cancel()
		worker.Wait()
		require.Equal(t, "8", f.value("count"))
		require.NotContains(t, f.log.String(), "alone")
		require.Less(t, time.Since(start), defaultLease+time.Second)
	})
}

// fillMemory leaves the consumer no part of inbox_memory_bytes for another grant.
func (f *inboxFixture) fillMemory(name string) {
	f.set("inbox_payload_bytes", 64<<10)
	c := f.Consumer(name)
	for i := range 20 {
		m := Message{Key: fmt.Sprint("bad", i), Body: bytes.Repeat([]byte("x"), 64<<10)}
		require.ErrorIs(f.t, handleOnce(f.t.Context(), c, m, returning(GiveUp(errInjected))).err, ErrDead)
	}
	f.set("inbox_memory_bytes", 1<<20)
	_, _, err := c.Begin(f.t.Context(), Message{Key: "probe"})
	require.ErrorIs(f.t, err, ErrInboxFull)
}

func TestDeadLettersThatFillMemoryBlockNoHealthyMessage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.fillMemory("c")
		var runs atomic.Int64
		h := countingRuns(&runs, 0)
		for range 2 {
			require.NoError(t, handleOnce(t.Context(), f.Consumer("c"), payment, h).err)
			source := sourcetest.New(t)
			source.Publish("m", 3, Envelope{Redelivered: true})
			runUntilEmpty(t, f.Consumer("c"), source, h)
		}
		require.EqualValues(t, 4, runs.Load())
		require.Equal(t, "4", f.value("count"))
		require.Contains(t, f.log.String(), "new messages run without a lease")

		out := handleOnce(t.Context(), f.Consumer("c", externalMode...), Message{Key: "external"}, h)
		require.ErrorIs(t, out.err, ErrInboxFull)
		require.EqualValues(t, 4, runs.Load(), "a handler that asked for a lease must have one")
	})
}

func TestOtherQuotasKeepTheHandlerFromStarting(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var runs atomic.Int64
		c, h := f.Consumer("c"), countingRuns(&runs, 0)
		require.NoError(t, handleOnce(t.Context(), c, payment, h).err)
		f.set("inbox_consumer_records", 1)
		var failure *Error
		require.ErrorAs(t, handleOnce(t.Context(), c, Message{Key: "next"}, h).err, &failure)
		require.Equal(t, "inbox_consumer_records", failure.Quota)
		require.EqualValues(t, 1, runs.Load())
	})
}

func TestFailedTransactionKeepsItsErrorCode(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range unleasedModes {
			var failure *Error
			out := handleOnce(t.Context(), f.Consumer(mode, options...), payment, func(_ context.Context, w *Work) ([]byte, error) {
				w.Txn.If(Exists("missing"))
				return nil, nil
			})
			require.ErrorAs(t, out.err, &failure)
			require.Equal(t, CodeCompareFailed, failure.Code, mode)
		}
	})
}

func TestDefaultLeaseIsRenewedAgainAfterAnOutage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var runs atomic.Int64
		var duplicate sync.WaitGroup
		outage := func() {
			f.stopServing()
			time.Sleep(2 * defaultLease)
			f.serve()
			duplicate.Go(func() {
				time.Sleep(3 * defaultLease)
				out := handleOnce(t.Context(), f.Consumer("c"), payment, countingRuns(&runs, 0))
				assert.True(t, out.receipt.Duplicate, out.err)
			})
		}
		out := handleOnce(t.Context(), f.Consumer("c"), payment, preceded(outage, countingRuns(&runs, 6*defaultLease)))
		duplicate.Wait()
		require.NoError(t, out.err)
		require.EqualValues(t, 1, runs.Load())
	})
}

// The operator has waited for the lease to end, and no context has told the handler to stop.
func TestResultAfterTheLeaseOfAStoppedMessageIsDiscarded(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		stop := func() { succeeds(t)(f.Inbox().Stop(t.Context(), "c", payment.Key, "")) }
		out := handleOnce(t.Context(), c, payment, preceded(stop, countingRuns(new(atomic.Int64), 2*defaultLease)))
		require.ErrorIs(t, out.err, ErrStopped)
		require.Empty(t, f.value("count"))

		succeeds(t)(f.Inbox().Unstop(t.Context(), "c", payment.Key))
		require.NoError(t, handleOnce(t.Context(), c, payment, countMessage).err)
		require.Equal(t, "1", f.value("count"))
		require.Zero(t, f.record(c).Failures)
	})
}

func TestResultsThatWaitForSpaceBlockNoOtherMessage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("large", strings.Repeat("x", 900<<10))
		f.set("key_space_bytes", 1<<20)
		source := sourcetest.New(t)
		source.Publish("put", 2, Envelope{})
		source.Publish("delete", 1, Envelope{})
		var runs atomic.Int64
		runUntilEmpty(t, f.Consumer("c", WithMaxAttempts(1)), source, func(_ context.Context, w *Work) ([]byte, error) {
			runs.Add(1)
			if w.Message.Key == "delete0" {
				time.Sleep(time.Second)
				w.Txn.Then(OpDelete("large"))
			} else {
				w.Txn.Then(OpPut(w.Message.Key, make([]byte, 200<<10)))
			}
			return nil, nil
		}, WithConcurrency(1))
		require.Empty(t, source.Keys("dead"))
		require.Len(t, f.value("put1"), 200<<10)
		require.EqualValues(t, 3, runs.Load())
	})
}

// A webhook's sender times out and sends the message again, while the first handler ignores its context.
func TestDefaultLeaseOutlastsTheCallersDeadline(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for takes, want := range map[time.Duration]int64{4 * defaultLease: 1, 2 * renewalAfterDeadline: 2} {
			var runs atomic.Int64
			c := f.Consumer(takes.String())
			var first sync.WaitGroup
			first.Go(func() { handleOnce(within(t, time.Second), c, payment, countingRuns(&runs, takes)) })
			time.Sleep(2 * time.Second)
			require.True(t, redeliverUntilAcked(t.Context(), c, payment, countingRuns(&runs, 0)).acked)
			first.Wait()
			require.Equal(t, want, runs.Load(), "a handler that takes %v", takes)
		}
		require.Equal(t, "2", f.value("count"))
	})
}

func TestBriefStopDoesNotRepeatTheHandler(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var runs atomic.Int64
		stopBriefly := func() {
			succeeds(t)(f.Inbox().Stop(t.Context(), "c", payment.Key, ""))
			time.Sleep(defaultLease / 2)
			succeeds(t)(f.Inbox().Unstop(t.Context(), "c", payment.Key))
		}
		h := preceded(sync.OnceFunc(stopBriefly), countingRuns(&runs, 3*defaultLease))
		require.NoError(t, handleOnce(t.Context(), f.Consumer("c"), payment, h).err)
		require.EqualValues(t, 1, runs.Load())
	})
}

func TestHandlerCanHandleAnEarlierMessageOfItsEntity(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		update := func(sequence uint64) Message {
			return Message{Key: fmt.Sprint("m", sequence), Entity: "account", Sequence: sequence}
		}
		handleInside := func(inner Message, want error) Handler {
			return func(ctx context.Context, w *Work) ([]byte, error) {
				ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
				defer cancel()
				_, err := c.Handle(ctx, inner, applying(OpAppend("order", []byte(inner.Key+" "))))
				assert.ErrorIs(t, err, want)
				return applying(OpAppend("order", []byte(w.Message.Key+" ")))(ctx, w)
			}
		}
		require.NoError(t, handleOnce(t.Context(), c, update(2), handleInside(update(1), nil)).err)
		// A later message would make the handler's own stale.
		require.NoError(t, handleOnce(t.Context(), c, update(3), handleInside(update(4), context.DeadlineExceeded)).err)
		require.Equal(t, "m1 m2 m3 ", f.value("order"))
	})
}

func TestBlockedCommitKeepsItsErrorCode(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("large", strings.Repeat("x", 900<<10))
		f.set("key_space_bytes", 1<<20)
		for mode, options := range unleasedModes {
			var failure *Error
			out := handleOnce(t.Context(), f.Consumer(mode, options...), payment, applying(OpPut("new", make([]byte, 200<<10))))
			require.ErrorAs(t, out.err, &failure)
			require.EqualValues(t, "KEY_SPACE_FULL", failure.Code, mode)

			c := f.connect()
			closeClient := func() { require.NoError(t, c.Close(t.Context())) }
			out = handleOnce(t.Context(), c.Consumer(mode, options...), payment, preceded(closeClient, countMessage))
			require.ErrorAs(t, out.err, &failure)
			require.Equal(t, CodeClosed, failure.Code, mode)
		}
	})
}
