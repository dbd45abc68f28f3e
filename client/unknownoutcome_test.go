package client

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// requireUnknown runs a write that never gets a response from the script, and returns the
// *UnknownError once the write times out. On a busy machine, the write can time out before it is
// sent. In that case, requireUnknown retries with a longer timeout.
func requireUnknown(t testing.TB, write func(context.Context) error) *UnknownError {
	t.Helper()
	d := 30 * time.Millisecond
	err := write(within(t, d))
	for OutcomeOf(err) == NotApplied && d < 5*time.Second {
		d *= 2
		err = write(within(t, d))
	}
	require.ErrorIs(t, err, context.DeadlineExceeded)
	var u *UnknownError
	require.ErrorAs(t, err, &u)
	require.Equal(t, Unknown, OutcomeOf(err))
	return u
}

func putting(c *Client, key string) func(context.Context) error {
	return func(ctx context.Context) error { return put(ctx, c, key) }
}

func isCancel(r *kvoncev1.Request) bool { return r.GetCancel() != nil }

// A write whose caller timed out is retried in the background with the same sequence number, and
// Wait returns its response. Until the write is resolved, the first outstanding sequence number
// does not advance past it.
func TestWaitReturnsResultOfTimedOutWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.setScript(ignoreFirst)
		c := f.open()
		u := requireUnknown(t, func(ctx context.Context) error { return errOf(c.Increment(ctx, "n", 7)) })
		_, err := u.Wait(within(t, 10*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, Unknown, OutcomeOf(err))
		var again *UnknownError
		require.ErrorAs(t, err, &again)
		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		attempts := f.requests(isWrite)
		require.EqualValues(t, 1, attempts[len(attempts)-1].request.GetWrite().GetProgress().GetFirstOutstanding())

		f.setScript(nil)
		f.nodes[0].stop()
		f.nodes[0].start()
		r, err := again.Wait(testCtx(t))
		require.NoError(t, err)
		require.EqualValues(t, 7, r.Ops[0].Number)
		r, err = u.Wait(testCtx(t))
		require.NoError(t, err, "the response is retained")
		require.EqualValues(t, 7, r.Ops[0].Number)

		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		attempts = f.requests(isWrite)
		require.EqualValues(t, 3, attempts[len(attempts)-1].request.GetWrite().GetProgress().GetFirstOutstanding())
	})
}

func err1[R any](_ R, err error) error { return err }

// If all attempts have been refused by the time the context is done, the outcome is NotApplied. The
// write is not sent again, and the first outstanding sequence number advances past it.
func TestWriteIsNotAppliedIfAllAttemptsWereRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var attempts atomic.Int32
		f.setScript(writes(func() action {
			if attempts.Add(1) < 3 {
				return refuse(kvoncev1.Code_BUSY)
			}
			return refuseFor(time.Minute)
		}))
		c := f.open()
		err := put(within(t, 200*time.Millisecond), c, "a")
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		require.ErrorIs(t, err, ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Len(t, f.requests(isWrite), 3)

		f.setScript(nil)
		require.NoError(t, put(testCtx(t), c, "b"))
		sent := f.requests(isWrite)
		last := sent[len(sent)-1].request.GetWrite()
		require.EqualValues(t, 2, last.GetSequence())
		require.EqualValues(t, 2, last.GetProgress().GetFirstOutstanding())
		require.Nil(t, f.registry.view().keys["a"])
	})
}

func put(ctx context.Context, c *Client, key string) error {
	return errOf(c.Put(ctx, key, []byte("v")))
}

// One lost attempt makes the outcome Unknown, no matter how many later attempts are refused.
func TestG4LostAttemptMakesOutcomeUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var attempts int
		f.setScript(writes(func() action {
			if attempts++; attempts == 1 {
				return applyAndDisconnect
			}
			return refuse(kvoncev1.Code_BUSY)
		}))
		c := f.open()
		u := requireUnknown(t, putting(c, "a"))
		f.setScript(nil)
		_, err := u.Wait(testCtx(t))
		require.NoError(t, err, "the first attempt was applied")
	})
}

// Cancel makes the outcome final. Either the write never runs, even if a delayed attempt arrives,
// or it has already run and Cancel returns its response.
func TestCancelMakesTheOutcomeFinal(t *testing.T) {
	t.Run("before it ran", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.setScript(writes(always(ignore)))
			c := f.open()
			u := requireUnknown(t, putting(c, "a"))
			r, err := u.Cancel(testCtx(t))
			require.ErrorIs(t, err, ErrCancelled)
			require.Equal(t, NotApplied, OutcomeOf(err))
			require.Empty(t, r.Ops)
			late := f.requests(isWrite)[0]
			response := f.registry.apply(late.client, driverOf(c).State().Secret, late.request)
			require.Equal(t, kvoncev1.Code_CANCELLED, response.GetCode())
			require.Nil(t, f.registry.view().keys["a"])
			_, err = u.Wait(testCtx(t))
			require.ErrorIs(t, err, ErrCancelled)
		})
	})
	t.Run("after it ran", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.setScript(writes(always(loseResponse)))
			u := requireUnknown(t, func(ctx context.Context) error { return errOf(f.open().Increment(ctx, "n", 3)) })
			r, err := u.Cancel(testCtx(t))
			require.NoError(t, err)
			require.EqualValues(t, 3, r.Ops[0].Number)
		})
	})
	t.Run("despite refusals and broken streams", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			var n int
			f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
				switch {
				case isWrite(r):
					return ignore
				case isCancel(r):
					if n++; n < 5 {
						return []action{disconnect, refuse(kvoncev1.Code_BUSY), applyAndDisconnect, refuse(kvoncev1.Code_NOT_LEADER)}[n-1]
					}
				}
				return serve
			})
			u := requireUnknown(t, putting(f.open(), "a"))
			_, err := u.Cancel(within(t, time.Nanosecond))
			require.Equal(t, Unknown, OutcomeOf(err))
			_, err = u.Wait(testCtx(t))
			require.ErrorIs(t, err, ErrCancelled, "cancellation continues in the background")
			require.Len(t, f.requests(isWrite), 1, "a cancellation replaces further attempts")
		})
	})
}

// A response that is evicted from the cache is lost, but the call still reports that the write was
// applied.
func TestResponseCacheIsBounded(t *testing.T) {
	var k responseCache
	calls := make([]*call, MaxKeptAnswers+5)
	for i := range calls {
		calls[i] = newCommand(kindWrite, command{Op: "put", Proto: &kvoncev1.Command{}})
		calls[i].response = &kvoncev1.Response{Code: kvoncev1.Code_OK, Index: uint64(i)}
		k.add(calls[i])
	}
	require.Len(t, k.calls, MaxKeptAnswers)
	require.Nil(t, calls[4].response)
	require.Equal(t, Applied, calls[4].err.Outcome)
	require.ErrorIs(t, calls[4].err, ErrAnswerGone)
	require.EqualValues(t, 4, calls[4].err.Meta.Index)
	require.NotNil(t, calls[5].response)

	large := newCommand(kindWrite, command{Op: "put", Proto: &kvoncev1.Command{}})
	large.response = &kvoncev1.Response{Message: string(make([]byte, MaxKeptBytes))}
	k.add(large)
	require.Empty(t, k.calls)
	require.Zero(t, k.bytes)
	require.ErrorIs(t, large.err, ErrAnswerGone)
}

// The window limits how far sequence numbers can run ahead of an unresolved write. When it is full,
// new writes block, and time out without having been sent. Reads are not affected.
func TestFullWindowBlocksNewWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.registry.window = 3
		f.setScript(ignoreFirst)
		c := f.open()
		u := requireUnknown(t, putting(c, "a"))
		require.NoError(t, put(testCtx(t), c, "b"))
		require.NoError(t, put(testCtx(t), c, "c"))
		err := put(within(t, 30*time.Millisecond), c, "d")
		require.Equal(t, NotApplied, OutcomeOf(err))
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, CodeWindowFull, e.Code)
		require.Len(t, f.requests(isWrite), 3, "nothing was sent for it, and no sequence used")
		_, err = c.Get(testCtx(t), "b")
		require.NoError(t, err, "reads do not use the window")

		waiting := make(chan error, 1)
		go func() { waiting <- put(testCtx(t), c, "e") }()
		_, err = u.Cancel(testCtx(t))
		require.ErrorIs(t, err, ErrCancelled)
		require.NoError(t, <-waiting, "the window has capacity again")
	})
}

// WithMaxUnresolved blocks new writes before the window is full.
func TestMaxUnresolvedBlocksNewWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.setScript(ignoreFirst)
		c := f.open(WithMaxUnresolved(1))
		u := requireUnknown(t, putting(c, "a"))
		require.Equal(t, NotApplied, OutcomeOf(put(within(t, 30*time.Millisecond), c, "b")))
		_, err := u.Cancel(testCtx(t))
		require.ErrorIs(t, err, ErrCancelled)
		require.NoError(t, put(testCtx(t), c, "b"))
	})
}

// While the first request is unresolved, the cluster stores all later responses. The client
// acknowledges them once their total size reaches AckThresholdBytes, so a quota above that
// threshold is never exhausted.
func TestAcknowledgedResponsesFreeTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.registry.responseQuota, f.registry.responsePadding = 2*AckThresholdBytes, AckThresholdBytes/4
		f.setScript(ignoreFirst)
		c := f.open()
		u := requireUnknown(t, putting(c, "a"))
		for range 24 { // the quota fits 8 unacknowledged responses
			require.NoError(t, put(within(t, 100*time.Millisecond), c, "b"))
		}
		_, err := u.Cancel(testCtx(t))
		require.ErrorIs(t, err, ErrCancelled)
	})
}

// If the quota is smaller than AckThresholdBytes, later responses can exhaust it. The quota is
// freed when the first request is resolved.
func TestResolvingTheFirstRequestFreesTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.registry.responseQuota, f.registry.responsePadding = 2000, 2000
		f.setScript(ignoreFirst)
		c := f.open()
		u := requireUnknown(t, putting(c, "a"))
		require.NoError(t, put(testCtx(t), c, "b"))
		err := put(within(t, 100*time.Millisecond), c, "b")
		require.ErrorIs(t, err, ErrAnswersFull)
		require.Equal(t, NotApplied, OutcomeOf(err))
		_, err = u.Cancel(testCtx(t))
		require.ErrorIs(t, err, ErrCancelled)
		require.NoError(t, put(testCtx(t), c, "b"))
	})
}

// A call copies the caller's buffers, so reusing a buffer after a timeout does not change later
// retries.
func TestCallerMayReuseBuffers(t *testing.T) {
	for name, write := range map[string]func(context.Context, *Client, []byte) error{
		"put":    func(ctx context.Context, c *Client, b []byte) error { return errOf(c.Put(ctx, "k", b)) },
		"append": func(ctx context.Context, c *Client, b []byte) error { return errOf(c.Append(ctx, "k", b)) },
		"txn": func(ctx context.Context, c *Client, b []byte) error {
			return errOf(c.Txn().Then(OpPut("k", b)).Commit(ctx))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.setScript(writes(always(ignore)))
			c := f.open()
			buffer := []byte("first")
			f.interrupt(func(ctx context.Context) error { return write(ctx, c, buffer) })
			copy(buffer, "other")
			f.setScript(nil)
			f.restart()
			require.NoError(t, put(testCtx(t), c, "later"))
			require.Eventually(t, func() bool { return f.registry.view().keys["k"] != nil }, testTimeout, time.Millisecond)
			require.Equal(t, "first", string(f.registry.view().keys["k"]))
		})
	}
}
