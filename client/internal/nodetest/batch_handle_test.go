package nodetest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/trace/noop"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// sharedBatch puts calls of Handle into one batch, in the order of their start, by making the consumer look busy.
type sharedBatch struct {
	consumer *Consumer
	sync.WaitGroup
}

func shareBatch(c *Consumer) *sharedBatch {
	testclient.LookBusy(c, testclient.Busy{Callers: maxSingleHandles, InFlight: 1000, Lingers: true})
	return &sharedBatch{consumer: c}
}

// handle starts a call that increments the message's key. Its result is set when the call returns.
func (b *sharedBatch) handle(ctx context.Context, key string, more ...Op) *handled {
	out := new(handled)
	b.Go(func() {
		*out = *handleOnce(ctx, b.consumer, Message{Key: key}, func(_ context.Context, w *Work) ([]byte, error) {
			w.Txn.Then(append(more, OpIncrement(key, 1))...)
			return []byte(key), nil
		})
	})
	synctest.Wait()
	return out
}

func (f *inboxFixture) requireProcessed(key string, h *handled) {
	f.t.Helper()
	require.NoError(f.t, h.err)
	require.Equal(f.t, []any{true, false, key, "1"}, []any{h.acked, h.receipt.Duplicate, string(h.receipt.Result), f.value(key)})
}

func TestHandleSharesBatchesOnlyAmongManyIndependentCallers(t *testing.T) {
	for _, test := range []struct {
		callers int
		options []Option
		shared  bool
	}{
		{maxSingleHandles, nil, false}, {50, nil, true}, {50, []Option{WithOrdered()}, false},
		{50, []Option{WithMaxUnresolved(1)}, false}, {50, []Option{WithTracerProvider(noop.NewTracerProvider())}, false},
	} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			_, spy := f.spiedConsumer(test.options...)
			defer spy.stopClient()
			var decisions atomic.Int64
			b := sharedBatch{consumer: spy.client.Consumer("c", WithoutLease(), WithObserver(func(Decision) { decisions.Add(1) }))}
			testclient.LookBusy(b.consumer, testclient.Busy{Lingers: true})
			f.stopServing() // so that all calls overlap
			results := map[string]*handled{}
			for i := range test.callers {
				results[fmt.Sprint(i)] = b.handle(t.Context(), fmt.Sprint(i))
			}
			f.serve()
			b.Wait()
			for key, h := range results {
				f.requireProcessed(key, h)
			}
			require.EqualValues(t, test.callers, decisions.Load())
			require.Equal(t, test.shared, spy.batches.Load() > 0)
			require.Equal(t, test.shared, int(spy.singles.Load()) < test.callers)
		})
	}
}

func TestHandleDoesNotWaitForEarlierBatches(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("registered", "")
		b := sharedBatch{consumer: f.Consumer("c", WithoutLease())}
		testclient.LookBusy(b.consumer, testclient.Busy{InFlight: 1000})
		f.requireProcessed("a", b.handle(t.Context(), "a")) // No virtual time has passed.
		testclient.LookBusy(b.consumer, testclient.Busy{Callers: maxSingleHandles, InFlight: 1000})
		f.requireProcessed("b", b.handle(t.Context(), "b"))
	})
}

func TestRejectedMessageFailsNoOtherCallOfItsBatch(t *testing.T) {
	for want, op := range map[error]Op{
		ErrNotANumber: OpPut("bad", []byte("text")),
		ErrKeyTooLong: OpPut(strings.Repeat("k", 5000), nil),
		ErrTooLarge:   OpPut("large", make([]byte, 3<<20)),
	} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			b := shareBatch(f.Consumer("c", WithoutLease()))
			first, bad, last := b.handle(t.Context(), "first"), b.handle(t.Context(), "bad", op), b.handle(t.Context(), "last")
			b.Wait()
			f.requireProcessed("first", first)
			f.requireProcessed("last", last)
			require.ErrorIs(t, bad.err, want)
			require.Equal(t, NotApplied, OutcomeOf(bad.err))
			require.Empty(t, f.value("bad"))
		})
	}
}

func TestCallThatLeavesAnUnsentBatchIsNeverApplied(t *testing.T) {
	for _, leaving := range []string{"a", "b", "abc"} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			f.stopServing()
			b, results := shareBatch(f.Consumer("c", WithoutLease())), map[string]*handled{}
			for _, key := range []string{"a", "b", "c"} {
				ctx := t.Context()
				if strings.Contains(leaving, key) {
					ctx = within(t, time.Second)
				}
				results[key] = b.handle(ctx, key)
			}
			time.Sleep(time.Second + grace.Period)
			synctest.Wait()
			for key, h := range results {
				require.Equal(t, strings.Contains(leaving, key), h.err != nil, "whether %s has returned", key)
			}
			f.serve()
			b.Wait()
			f.store("later", "write")
			for key, h := range results {
				if !strings.Contains(leaving, key) {
					f.requireProcessed(key, h)
					continue
				}
				require.Equal(t, NotApplied, OutcomeOf(h.err))
				require.ErrorIs(t, h.err, context.DeadlineExceeded)
				require.ErrorIs(t, h.err, ErrUnavailable)
				require.Empty(t, f.value(key))
			}
		})
	}
}

func TestCallThatLeavesASentBatchDoesNotMakeTheOthersDuplicates(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		spy.edit.Store(new(func(*kvoncev1.Response) { time.Sleep(2 * grace.Period) }))
		ctx, cancel := context.WithCancelCause(t.Context())
		b := shareBatch(c)
		leaving, staying := b.handle(ctx, "leaving"), b.handle(t.Context(), "staying")
		cancel(errInjected)
		b.Wait()
		require.ErrorIs(t, leaving.err, errInjected)
		require.Equal(t, Unknown, OutcomeOf(leaving.err))
		require.Equal(t, "1", f.value("leaving"))
		f.requireProcessed("staying", staying)
	})
}

func TestSharedBatchWithALostResponseIsNeverReportedAsNotApplied(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		spy.edit.Store(new(func(r *kvoncev1.Response) {
			r.Code, r.Result, r.Batch = kvoncev1.Code_ANSWER_GONE, nil, nil
			_, err := f.Inbox().Pause(t.Context(), "c")
			require.NoError(t, err)
		}))
		b := shareBatch(c)
		results := map[string]*handled{"a": b.handle(t.Context(), "a"), "b": b.handle(t.Context(), "b")}
		b.Wait()
		for key, h := range results {
			require.Equal(t, Unknown, OutcomeOf(h.err))
			require.Equal(t, "1", f.value(key))
		}
	})
}

func TestCloseFailsTheCallsOfAnOpenBatch(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.connect()
		b := shareBatch(c.Consumer("c", WithoutLease()))
		results := []*handled{b.handle(t.Context(), "a"), b.handle(t.Context(), "b")}
		require.NoError(t, c.Close(t.Context()))
		b.Wait()
		for _, h := range results {
			require.ErrorIs(t, h.err, ErrClosed)
			require.Equal(t, NotApplied, OutcomeOf(h.err))
		}
	})
}

func TestHandleKeepsTheOrderOfAnEntity(t *testing.T) {
	for mode, options := range unleasedModes {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			f.stopServing()
			b := shareBatch(f.Consumer("c", options...))
			for _, item := range f.counting(40) {
				b.Go(func() { handleOnce(t.Context(), b.consumer, item.Message, applying(OpIncrement("count", 1))) })
				synctest.Wait()
			}
			f.serve()
			b.Wait()
			require.Equal(t, "40", f.value("count"), mode)
		})
	}
}

func TestHandleSuspendsBatchesWhoseResponsesDoNotFit(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		f.store("large", strings.Repeat("x", 200<<10))
		b := shareBatch(c)
		for round := range 2 {
			b.handle(t.Context(), fmt.Sprint("a", round), OpGet("large"))
			b.handle(t.Context(), fmt.Sprint("b", round), OpGet("large"))
			last := b.handle(t.Context(), fmt.Sprint("c", round), OpGet("large"))
			b.Wait()
			f.requireProcessed(fmt.Sprint("c", round), last)
		}
		require.EqualValues(t, 1, spy.batches.Load())
	})
}

func TestHandleLeavesABacklogToTheRequestWindow(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		b := sharedBatch{consumer: c}
		testclient.LookBusy(c, testclient.Busy{Callers: maxSingleHandles, Committing: 20_000, InFlight: 1000, Lingers: true})
		b.handle(t.Context(), "a")
		b.handle(t.Context(), "b")
		b.Wait()
		require.EqualValues(t, 2, spy.singles.Load())
	})
}

func TestCallThatGaveUpIsNotMovedToANewRegistration(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer(WithTTL(5 * time.Second))
		defer spy.stopClient()
		spy.dropFirst = true
		_, err := spy.client.Put(t.Context(), "connected", nil)
		require.NoError(t, err)
		closed := bufconn.Listen(1)
		require.NoError(t, closed.Close())
		working := f.listener.Swap(closed)
		b := shareBatch(c)
		leaving, staying := b.handle(within(t, time.Second), "leaving"), b.handle(t.Context(), "staying")
		time.Sleep(time.Minute)
		f.listener.Store(working)
		b.Wait()
		f.requireProcessed("staying", staying)
		require.Equal(t, Unknown, OutcomeOf(leaving.err))
		require.Empty(t, f.value("leaving"))
	})
}
