package nodetest

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withLeases runs a test with the consumer "c" of a spied client.
func withLeases(t *testing.T, test func(*testing.T, *inboxFixture, *Consumer, *batchSpy), options ...ConsumerOption) {
	// On one CPU, a yield runs the other callers, however the operating system schedules threads.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, spy := f.spiedConsumer()
		defer spy.stopClient()
		c := spy.client.Consumer("c", options...)
		openConnection(t, c)
		test(t, f, c, spy)
	})
}

func openConnection(t *testing.T, c *Consumer) {
	_, err := c.Process(t.Context(), Message{Key: "first"}, nil)
	require.NoError(t, err)
}

// concurrently makes 100 calls at once, and waits for them.
func concurrently(call func(key string)) {
	var calls sync.WaitGroup
	for i := range 100 {
		calls.Go(func() { call(fmt.Sprint(i)) })
	}
	calls.Wait()
}

// incrementOwnKey is a handler whose results satisfy requireProcessed.
func incrementOwnKey(_ context.Context, w *Work) ([]byte, error) {
	w.Txn.Then(OpIncrement(w.Message.Key, 1))
	return []byte(w.Message.Key), nil
}

// begun is the result of a Begin call, once that has returned.
type begun struct {
	grant *Grant
	err   error
}

func (b *sharedBatch) begin(ctx context.Context, key string) *begun {
	out := new(begun)
	b.Go(func() { out.grant, _, out.err = b.consumer.Begin(ctx, Message{Key: key}) })
	synctest.Wait()
	return out
}

func (b *sharedBatch) complete(ctx context.Context, g *Grant, txn *Txn) *error {
	err := new(error)
	b.Go(func() { _, *err = g.Complete(ctx, txn) })
	synctest.Wait()
	return err
}

func (f *inboxFixture) recordOf(key string) MessageRecord {
	r, err := f.Inbox().Message(f.t.Context(), "c", key)
	require.NoError(f.t, err)
	return r
}

func TestConcurrentHandlersShareBatchesForTheirLeases(t *testing.T) {
	for name, test := range map[string]struct {
		options          []ConsumerOption
		entities, shared bool
	}{
		"default":             {nil, false, true},
		"default with entity": {nil, true, true},
		"external":            {[]ConsumerOption{WithExternal(0)}, false, true},
		"lease with entity":   {[]ConsumerOption{WithLease(0)}, true, false},
	} {
		withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
			var results sync.Map
			concurrently(func(key string) {
				m := Message{Key: key}
				if test.entities {
					m.Entity, m.Sequence = key, 1
				}
				results.Store(key, handleOnce(t.Context(), c, m, incrementOwnKey))
			})
			for key, h := range results.Range {
				f.requireProcessed(key.(string), h.(*handled))
			}
			require.Equal(t, test.shared, spy.begins.Load() > 0, name)
			require.Equal(t, test.shared, spy.completes.Load() > 0, name)
			require.Less(t, spy.batches.Load(), int64(50), name)
		}, test.options...)
	}
}

func TestRunSharesBatchesForItsLeases(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
		source := sourcetest.New(t)
		source.Publish("m", 200, Envelope{})
		runUntilEmpty(t, c, source, applying(OpIncrement("count", 1)), WithConcurrency(64))
		require.Equal(t, "200", f.value("count"))
		require.NotZero(t, spy.begins.Load())
		require.NotZero(t, spy.completes.Load())
	})
}

func TestConcurrentProcessCallsShareBatches(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
		concurrently(func(key string) {
			r, err := c.Process(t.Context(), Message{Key: key}, f.Txn().Then(OpIncrement("count", 1)), RecordResult([]byte(key)))
			assert.NoError(t, err)
			assert.Equal(t, key, string(r.Result))
		})
		require.Equal(t, "100", f.value("count"))
		require.Greater(t, spy.batched.Load(), int64(50))
	})
}

func TestLoneLeasedHandlerWaitsForNothing(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
		start := time.Now()
		f.requireProcessed("handle", handleOnce(t.Context(), c, Message{Key: "handle"}, incrementOwnKey))
		require.NoError(t, f.deliver(c, incrementOwnKey))
		require.Equal(t, "1", f.value(payment.Key))
		require.Less(t, time.Since(start), maxLinger)
		require.Zero(t, spy.batches.Load())
	})
}

func TestBatchGrantsAMessageOnceAndFencesEachCompletion(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
		b, ctx := shareBatch(c), t.Context()
		old, rival, other := b.begin(ctx, "a"), b.begin(ctx, "a"), b.begin(ctx, "b")
		b.Wait()
		require.ErrorIs(t, rival.err, ErrInProgress)
		require.Less(t, old.grant.Fence(), other.grant.Fence())

		time.Sleep(time.Minute)
		takeover := b.begin(ctx, "a")
		b.Wait()
		fenced := b.complete(ctx, old.grant, spy.client.Txn().Then(OpPut("a", []byte("old"))))
		failed := b.complete(ctx, other.grant, spy.client.Txn().Then(OpIncrementWithMin("b", -1, 0)))
		completed := b.complete(ctx, takeover.grant, spy.client.Txn().Then(OpPut("a", []byte("new"))))
		b.Wait()
		require.ErrorIs(t, *fenced, ErrFenced)
		require.ErrorIs(t, *failed, ErrBelowMin)
		require.ErrorContains(t, *failed, "complete")
		require.NoError(t, *completed)
		require.Equal(t, "new", f.value("a"))
		require.Equal(t, []int64{3, 3}, []int64{spy.begins.Load(), spy.completes.Load()})
	}, WithLease(10*time.Second))
}

func TestBatchedLeaseCountsFromBeforeItsBatchWasSent(t *testing.T) {
	const lease, delay = 10 * time.Second, 300 * time.Millisecond
	for name, lose := range map[string]bool{"late response": false, "lost response": true} {
		withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
			spy.edit.Store(new(func(r *kvoncev1.Response) {
				time.Sleep(delay)
				if lose {
					r.Code, r.Result, r.Batch = kvoncev1.Code_ANSWER_GONE, nil, nil
				}
			}))
			b, sent := shareBatch(c), time.Now().Add(maxLinger)
			results := []*begun{b.begin(t.Context(), "a"), b.begin(t.Context(), "b")}
			b.Wait()
			for _, r := range results {
				require.NoError(t, r.err, name)
				<-r.grant.Context().Done()
				require.LessOrEqual(t, time.Since(sent), lease, name)
				require.EqualValues(t, 1, r.grant.Attempt(), name)
			}
			require.EqualValues(t, 2, spy.begins.Load())
		}, WithLease(lease))
	}
}

func TestGrantIsReleasedIfItsCallerHasLeftTheBatch(t *testing.T) {
	for _, leaving := range [][]string{{"b"}, {"a", "c"}, {"a", "b", "c"}} {
		withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
			ctx, cancel := context.WithCancel(t.Context())
			spy.edit.Store(new(func(*kvoncev1.Response) {
				cancel()
				time.Sleep(time.Millisecond)
			}))
			contexts := map[string]context.Context{"a": t.Context(), "b": t.Context(), "c": t.Context()}
			for _, key := range leaving {
				contexts[key] = ctx
			}
			b, results := shareBatch(c), map[string]*begun{}
			for _, key := range []string{"a", "b", "c"} {
				results[key] = b.begin(contexts[key], key)
			}
			b.Wait()
			require.NoError(t, spy.client.Close(t.Context()))
			for key, r := range results {
				if contexts[key] == ctx {
					require.Equal(t, Unknown, OutcomeOf(r.err))
					require.Equal(t, MessageReleased, f.recordOf(key).State)
					require.Zero(t, f.recordOf(key).Failures)
				} else {
					require.NoError(t, r.err)
					require.Equal(t, MessageInProgress, f.recordOf(key).State)
				}
			}
		}, WithExternal(0))
	}
}

func TestBeginThatLeavesAnUnsentBatchGetsNoGrant(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, _ *batchSpy) {
		f.stopServing()
		synctest.Wait()
		b := shareBatch(c)
		staying, leaving := b.begin(t.Context(), "staying"), b.begin(within(t, time.Second), "leaving")
		time.Sleep(2 * time.Second)
		f.serve()
		b.Wait()
		require.NoError(t, staying.err)
		require.Equal(t, NotApplied, OutcomeOf(leaving.err))
		_, err := f.Inbox().Message(t.Context(), "c", "leaving")
		require.ErrorIs(t, err, ErrNotFound)
	})
}

func TestRejectedBatchOfCompletionsCountsNoFailure(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
		b := shareBatch(c)
		good := b.handle(t.Context(), "good")
		bad := b.handle(t.Context(), "bad", OpPut(strings.Repeat("k", 5000), nil))
		b.Wait()
		f.requireProcessed("good", good)
		require.ErrorIs(t, bad.err, ErrKeyTooLong)
		require.EqualValues(t, 2, spy.completes.Load())
		require.Equal(t, []uint64{1, 0}, []uint64{f.recordOf("good").Attempts, f.recordOf("good").Failures})
	})
}
