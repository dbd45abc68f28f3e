package engine_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func putting(c *Client, key string) func(context.Context) error {
	return func(ctx context.Context) error { return put(ctx, c, key) }
}

// A write whose caller timed out is retried in the background with the same sequence number, and
// Wait returns its response. Until the write is resolved, the first outstanding sequence number
// does not advance past it.
func TestWaitReturnsResultOfTimedOutWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.IgnoreFirst)
		c := f.open()
		u := requireUnknown(t, func(ctx context.Context) error { return errOf(c.Increment(ctx, "n", 7)) })
		_, err := u.Wait(within(t, 10*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, Unknown, OutcomeOf(err))
		var again *UnknownError
		require.ErrorAs(t, err, &again)
		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		attempts := f.Requests(fake.IsWrite)
		require.EqualValues(t, 1, attempts[len(attempts)-1].Request.GetWrite().GetProgress().GetFirstOutstanding())

		f.SetScript(nil)
		f.Nodes[0].Stop()
		f.Nodes[0].Start()
		r, err := again.Wait(testCtx(t))
		require.NoError(t, err)
		require.EqualValues(t, 7, r.Ops[0].Number)
		r, err = u.Wait(testCtx(t))
		require.NoError(t, err, "the response is retained")
		require.EqualValues(t, 7, r.Ops[0].Number)

		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		attempts = f.Requests(fake.IsWrite)
		require.EqualValues(t, 3, attempts[len(attempts)-1].Request.GetWrite().GetProgress().GetFirstOutstanding())
	})
}

// If all attempts have been refused by the time the context is done, the outcome is NotApplied. The
// write is not sent again, and the first outstanding sequence number advances past it.
func TestWriteIsNotAppliedIfAllAttemptsWereRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var attempts atomic.Int32
		f.SetScript(fake.Writes(func() fake.Action {
			if attempts.Add(1) < 3 {
				return fake.Reject(kvoncev1.Code_BUSY)
			}
			return rejectFor(time.Minute)
		}))
		c := f.open()
		err := put(within(t, 200*time.Millisecond), c, "a")
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		require.ErrorIs(t, err, ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Len(t, f.Requests(fake.IsWrite), 3)

		f.SetScript(nil)
		require.NoError(t, put(testCtx(t), c, "b"))
		sent := f.Requests(fake.IsWrite)
		last := sent[len(sent)-1].Request.GetWrite()
		require.EqualValues(t, 2, last.GetSequence())
		require.EqualValues(t, 2, last.GetProgress().GetFirstOutstanding())
		require.Nil(t, f.Registry.View().Keys["a"])
	})
}

// One lost attempt makes the outcome Unknown, no matter how many later attempts are refused.
func TestG4LostAttemptMakesOutcomeUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var attempts int
		f.SetScript(fake.Writes(func() fake.Action {
			if attempts++; attempts == 1 {
				return fake.ApplyAndDisconnect
			}
			return fake.Reject(kvoncev1.Code_BUSY)
		}))
		c := f.open()
		u := requireUnknown(t, putting(c, "a"))
		f.SetScript(nil)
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
			f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
			c := f.open()
			u := requireUnknown(t, putting(c, "a"))
			r, err := u.Cancel(testCtx(t))
			require.ErrorIs(t, err, ErrCancelled)
			require.Equal(t, NotApplied, OutcomeOf(err))
			require.Empty(t, r.Ops)
			late := f.Requests(fake.IsWrite)[0]
			response := f.Registry.Apply(late.Client, testclient.DriverOf(c).State().Secret, late.Request)
			require.Equal(t, kvoncev1.Code_CANCELLED, response.GetCode())
			require.Nil(t, f.Registry.View().Keys["a"])
			_, err = u.Wait(testCtx(t))
			require.ErrorIs(t, err, ErrCancelled)
		})
	})
	t.Run("after it ran", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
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
			f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
				switch {
				case fake.IsWrite(r):
					return fake.Ignore
				case fake.IsCancel(r):
					if n++; n < 5 {
						return []fake.Action{fake.Disconnect, fake.Reject(kvoncev1.Code_BUSY), fake.ApplyAndDisconnect, fake.Reject(kvoncev1.Code_NOT_LEADER)}[n-1]
					}
				}
				return fake.Serve
			})
			u := requireUnknown(t, putting(f.open(), "a"))
			_, err := u.Cancel(within(t, time.Nanosecond))
			require.Equal(t, Unknown, OutcomeOf(err))
			_, err = u.Wait(testCtx(t))
			require.ErrorIs(t, err, ErrCancelled, "cancellation continues in the background")
			require.Len(t, f.Requests(fake.IsWrite), 1, "a cancellation replaces further attempts")
		})
	})
}

// The window limits how far sequence numbers can run ahead of an unresolved write. When it is full,
// new writes block, and time out without having been sent. Reads are not affected.
func TestFullWindowBlocksNewWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.Registry.Window = 3
		f.SetScript(fake.IgnoreFirst)
		c := f.open()
		u := requireUnknown(t, putting(c, "a"))
		require.NoError(t, put(testCtx(t), c, "b"))
		require.NoError(t, put(testCtx(t), c, "c"))
		err := put(within(t, 30*time.Millisecond), c, "d")
		require.Equal(t, NotApplied, OutcomeOf(err))
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, CodeWindowFull, e.Code)
		require.Len(t, f.Requests(fake.IsWrite), 3, "nothing was sent for it, and no sequence used")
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
		f.SetScript(fake.IgnoreFirst)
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
		f.Registry.ResponseQuota, f.Registry.ResponsePadding = 2*engine.AckThresholdBytes, engine.AckThresholdBytes/4
		f.SetScript(fake.IgnoreFirst)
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
		f.Registry.ResponseQuota, f.Registry.ResponsePadding = 2000, 2000
		f.SetScript(fake.IgnoreFirst)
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
			f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
			c := f.open()
			buffer := []byte("first")
			f.interrupt(func(ctx context.Context) error { return write(ctx, c, buffer) })
			copy(buffer, "other")
			f.SetScript(nil)
			f.Restart()
			require.NoError(t, put(testCtx(t), c, "later"))
			require.Eventually(t, func() bool { return f.Registry.View().Keys["k"] != nil }, testTimeout, time.Millisecond)
			require.Equal(t, "first", string(f.Registry.View().Keys["k"]))
		})
	}
}
