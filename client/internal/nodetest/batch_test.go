package nodetest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// batchSpy counts the process requests of a client, and can replace a response to a batch.
type batchSpy struct {
	client           *Client
	batches, singles atomic.Int64
	batched          atomic.Int64 // the messages in all batches
	// begins and completes count those calls in all batches.
	begins, completes atomic.Int64
	// edit is called once, with the next response that a log entry has decided for a batch.
	edit atomic.Pointer[func(*kvoncev1.Response)]
	// dropFirst breaks the stream in place of sending the first batch.
	dropFirst bool
}

type spiedStream struct {
	grpc.ClientStream
	spy    *batchSpy
	cancel context.CancelFunc
}

func (s spiedStream) SendMsg(m any) error {
	for _, r := range m.(*kvoncev1.SessionRequest).GetRequests() {
		s.spy.countMessages(r.GetWrite().GetCommand().GetProcessBatch())
		if c := r.GetWrite().GetCommand(); c.GetInbox().GetProcess() != nil {
			s.spy.singles.Add(1)
		} else if c.GetProcessBatch() != nil && s.spy.batches.Add(1) == 1 && s.spy.dropFirst {
			s.cancel()
			return context.Canceled
		}
	}
	return s.ClientStream.SendMsg(m)
}

func (s *batchSpy) countMessages(batch *kvoncev1.ProcessBatch) {
	for _, m := range batch.GetMessages() {
		s.batched.Add(1)
		if m.GetBegin() != nil {
			s.begins.Add(1)
		}
		if m.GetComplete() != nil {
			s.completes.Add(1)
		}
	}
}

func (s spiedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	for _, r := range m.(*kvoncev1.SessionResponse).GetResponses() {
		if r.GetBatch() != nil {
			if edit := s.spy.edit.Swap(nil); edit != nil {
				(*edit)(r)
			}
		}
	}
	return err
}

// spiedConsumer returns the consumer "c" of a new client, which the caller must stop with the spy.
func (f *inboxFixture) spiedConsumer(options ...Option) (*Consumer, *batchSpy) {
	spy := &batchSpy{}
	intercept := func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		o ...grpc.CallOption) (grpc.ClientStream, error) {
		ctx, cancel := context.WithCancel(ctx)
		s, err := open(ctx, d, cc, method, o...)
		return spiedStream{s, spy, cancel}, err
	}
	spy.client = f.connect(append(options, WithDialOptions(grpc.WithChainStreamInterceptor(intercept)))...)
	return spy.client.Consumer("c", WithoutLease()), spy
}

func (s *batchSpy) stopClient() { testclient.DriverOf(s.client).Stop() }

// counting returns n messages that increment the key "count", for two entities in turn.
func (f *inboxFixture) counting(n int) (items []BatchItem) {
	for i := range n {
		items = append(items, BatchItem{Message: Message{Key: fmt.Sprint(i), Entity: fmt.Sprint(i % 2), Sequence: uint64(i + 1)},
			Txn: f.Txn().Then(OpIncrement("count", 1)), Result: fmt.Append(nil, i)})
	}
	return items
}

func requireErrors(t *testing.T, results []BatchResult, want ...error) {
	t.Helper()
	require.Len(t, results, len(want))
	for i, r := range results {
		require.ErrorIs(t, r.Err, want[i], "message %d", i)
	}
}

func TestProcessBatchFailsMessagesSeparatelyAndKeepsEntityOrder(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		large := make([]byte, 600<<10)
		for want, spoil := range map[error]func([]BatchItem){
			ErrCompareFailed: func(b []BatchItem) { b[2].Txn.If(ModRevision("absent").Equals(1)) },
			ErrKeyTooLong:    func(b []BatchItem) { b[2].Message.Key = strings.Repeat("k", 5000) },
			ErrInvalid:       func(b []BatchItem) { b[2].Txn.Then(OpPut("k", nil, TTL(-time.Second))) },
			ErrTooLarge:      func(b []BatchItem) { b[2].Result = make([]byte, 3<<20) },
			ErrKeyEmpty:      func(b []BatchItem) { b[2].Txn.Then(OpPut("", large)); b[3].Txn.Then(OpPut("next request", large)) },
		} {
			f.store("count", "0")
			c, items := f.Consumer(want.Error()), f.counting(6)
			spoil(items)
			results := c.ProcessBatch(t.Context(), items)
			requireErrors(t, results, nil, nil, want, nil, ErrNotRun, nil)
			require.Equal(t, NotApplied, OutcomeOf(results[4].Err))
			require.Equal(t, "4", f.value("count"))
			for i, r := range c.ProcessBatch(t.Context(), f.counting(6)) {
				require.NoError(t, r.Err)
				require.Equal(t, results[i].Err == nil, r.Receipt.Duplicate)
				require.Equal(t, fmt.Sprint(i), string(r.Receipt.Result))
			}
			require.Equal(t, "6", f.value("count"))
		}
	})
}

func TestProcessBatchSplitsAndResendsWhatHadNoSpace(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		f.set("client_answer_bytes", 64<<10)
		items := f.counting(1010)
		items[0].Result, items[500].Result, items[1009].Result = make([]byte, 40<<10), make([]byte, 40<<10), make([]byte, 70<<10)
		results := c.ProcessBatch(t.Context(), items)
		for i, r := range results[:1009] {
			require.NoError(t, r.Err)
			require.EqualValues(t, i+1, r.Receipt.Txn.Ops[0].Number)
		}
		require.ErrorIs(t, results[1009].Err, ErrAnswerTooLarge)
		require.Equal(t, []int64{3, 1}, []int64{spy.batches.Load(), spy.singles.Load()})
	})
}

func TestProcessBatchNeverReportsACommittedMessageAsNotApplied(t *testing.T) {
	for _, code := range []kvoncev1.Code{kvoncev1.Code_ANSWER_GONE, kvoncev1.Code_SEQUENCE_REUSED} { // resent together, and singly
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			c, spy := f.spiedConsumer()
			defer spy.stopClient()
			spy.edit.Store(new(func(r *kvoncev1.Response) {
				r.Code, r.Result, r.Batch = code, nil, nil
				_, err := f.Inbox().Pause(t.Context(), "c")
				require.NoError(t, err)
			}))
			results := c.ProcessBatch(t.Context(), f.counting(3))
			requireErrors(t, results, ErrPaused, ErrPaused, ErrNotRun)
			require.Equal(t, "3", f.value("count"))
			for _, r := range results {
				require.Equal(t, Unknown, OutcomeOf(r.Err))
			}
		})
	}
}

func TestDeniedMessageDoesNotStallItsBatchAfterALostAttempt(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		defer testclient.DriverOf(f.Client).Stop()
		f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: "worker",
			Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Name: []byte("count")},
				{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Name: []byte("c")}}}}})
		c, spy := f.spiedConsumer(WithToken(f.issueToken("worker", 0)))
		defer spy.stopClient()
		spy.dropFirst = true
		items := f.counting(4)
		items[1].Txn.Then(OpPut("denied", nil))
		results := c.ProcessBatch(within(t, time.Minute), items)
		requireErrors(t, results, nil, ErrNotAllowed, nil, ErrNotRun)
		require.Equal(t, NotApplied, OutcomeOf(results[1].Err))
		require.Equal(t, "2", f.value("count"))
	})
}

func TestRunCombinesHandlersAndCountsNoFailureForARejectedBatch(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, spy := f.spiedConsumer()
		defer spy.stopClient()
		var calls atomic.Int64
		for round := 1; spy.batches.Load() == 0; round++ { // the scheduler decides what finishes together
			require.Less(t, round, 50)
			source := sourcetest.New(t)
			source.Publish(fmt.Sprint(round, "/"), 100, Envelope{})
			runUntilEmpty(t, spy.client.Consumer("c", WithoutLease(), WithMaxAttempts(1)), source,
				preceded(func() { calls.Add(1) }, applying(OpIncrement("count", 1))), WithConcurrency(64))
			require.Empty(t, source.Keys("dead"))
			require.EqualValues(t, 100*round, calls.Load())
			require.Equal(t, fmt.Sprint(100*round), f.value("count"))
		}
		require.Less(t, spy.singles.Load(), calls.Load())
	})
}

func TestProcessBatchContinuesInBatchesAfterAnOversizedResponse(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		f.set("client_answer_bytes", 64<<10)
		items := f.counting(4)
		items[0].Result = make([]byte, 70<<10)
		requireErrors(t, c.ProcessBatch(t.Context(), items), ErrAnswerTooLarge, nil, ErrNotRun, nil)
		require.EqualValues(t, 1, spy.singles.Load())
	})
}

func TestProcessBatchDoesNotResendItsTailForEachMessageThatFits(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		f.set("client_answer_bytes", 64<<10)
		f.store("large", strings.Repeat("x", 40<<10))
		items := f.counting(30)
		for _, item := range items {
			item.Txn.Then(OpGet("large"))
		}
		requireErrors(t, c.ProcessBatch(t.Context(), items), make([]error, len(items))...)
		require.Less(t, int(spy.batched.Load()), 4*len(items))
	})
}

func TestProcessBatchAttachesPayloadsConcurrently(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, items := f.Consumer("c"), f.counting(200)
		c.ProcessBatch(t.Context(), items)
		for i := range items {
			items[i].Message.Body = []byte("different")
		}
		f.latency.Store(int64(100 * time.Millisecond))
		require.ErrorIs(t, c.ProcessBatch(within(t, 10*time.Second), items)[0].Err, ErrConflict)
		f.latency.Store(0)
		require.Zero(t, strings.Count(f.log.String(), "failed to attach"))
		time.Sleep(time.Second) // lets delayed writes finish, in virtual time
	})
}

func TestBatchesFinishOnASlowLink(t *testing.T) {
	for _, test := range []struct {
		callers            int // several send small batches, which could share a frame
		byteTime, deadline time.Duration
	}{
		{1, 8 * time.Microsecond, 20 * time.Second}, {8, 8 * time.Microsecond, time.Minute}, {1, 25 * time.Microsecond, 2 * time.Minute},
	} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			items := f.counting(240)
			for i := range items {
				items[i].Message.Entity, items[i].Message.Sequence = "", 0
				items[i].Txn.Then(OpPut("large", make([]byte, 8000)))
			}
			f.byteTime.Store(int64(test.byteTime)) // at 8 µs, or 1 Mbit/s, the items take 16 s
			var senders sync.WaitGroup
			for part := range slices.Chunk(items, len(items)/test.callers) {
				senders.Go(func() { f.Consumer("c").ProcessBatch(within(t, test.deadline), part) })
			}
			senders.Wait()
			f.byteTime.Store(0)
			time.Sleep(time.Second) // lets delayed writes finish, in virtual time
			require.Equal(t, "240", f.value("count"))
		})
	}
}

func TestLargeResponsesArriveOnASlowLink(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("large", strings.Repeat("x", 900<<10))
		items := f.counting(3)
		for _, item := range items {
			item.Txn.Then(OpGet("large"))
		}
		f.readTime.Store(int64(25 * time.Microsecond)) // each value takes longer than timing.response
		_, err := f.Get(within(t, time.Minute), "large")
		results := f.Consumer("c").ProcessBatch(within(t, 2*time.Minute), items)
		f.readTime.Store(0)
		time.Sleep(time.Second) // lets delayed reads finish, in virtual time
		require.NoError(t, err)
		requireErrors(t, results, nil, nil, nil)
	})
}

func TestLargeBatchResponseArrivesOnASlowLink(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, spy := f.spiedConsumer()
		defer spy.stopClient()
		f.store("large", strings.Repeat("x", 80<<10)) // three values fit into one response
		items := f.counting(3)
		for _, item := range items {
			item.Txn.Then(OpGet("large"))
		}
		f.readTime.Store(int64(25 * time.Microsecond)) // the response takes three times timing.silence
		results := c.ProcessBatch(within(t, 2*time.Minute), items)
		f.readTime.Store(0)
		time.Sleep(time.Second) // lets delayed reads finish, in virtual time
		requireErrors(t, results, nil, nil, nil)
		require.EqualValues(t, len(items), spy.batched.Load(), "the batch is sent once")
		require.Zero(t, spy.singles.Load())
	})
}
