package engine_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A write whose response was lost is retried with the same sequence number, salt and command. It
// takes effect once (G1) and returns the original response (G3).
func TestRetryAfterLostResponseIsDeduplicated(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.SetScript(fake.Once(fake.IsWrite, fake.Always(fake.ApplyAndDisconnect)))
	c := f.open()
	r, err := c.Increment(testCtx(t), "n", 5)
	require.NoError(t, err)
	require.EqualValues(t, 5, r.Value)
	require.True(t, r.Replayed)

	attempts := f.Requests(fake.IsWrite)
	require.Len(t, attempts, 2)
	a, b := attempts[0].Request.GetWrite(), attempts[1].Request.GetWrite()
	require.Equal(t, a.GetSequence(), b.GetSequence())
	require.Equal(t, a.GetSalt(), b.GetSalt())
	require.Len(t, a.GetSalt(), engine.SaltBytes)
	require.True(t, proto.Equal(a.GetCommand(), b.GetCommand()))
	require.Equal(t, attempts[0].Client, attempts[1].Client)
	require.Equal(t, "5", string(f.Registry.View().Keys["n"]))
}

// A write that is refused with a temporary code is retried.
func TestRefusalsAreRetried(t *testing.T) {
	t.Parallel()
	for _, code := range []kvoncev1.Code{
		kvoncev1.Code_BUSY, kvoncev1.Code_TRANSFERRING, kvoncev1.Code_NOT_READY, kvoncev1.Code_NOT_LEADER, kvoncev1.Code_SHUTTING_DOWN,
		kvoncev1.Code_WINDOW_EXCEEDED, kvoncev1.Code_ANSWERS_FULL, kvoncev1.Code_OUT_OF_ORDER,
	} {
		t.Run(code.String(), func(t *testing.T) {
			f := newFakeCluster(t, 1)
			var n atomic.Int32
			f.SetScript(fake.Writes(func() fake.Action {
				if n.Add(1) <= 3 {
					return fake.Reject(code)
				}
				return fake.Serve
			}))
			_, err := f.open().Put(testCtx(t), "k", nil)
			require.NoError(t, err)
			require.EqualValues(t, 4, n.Load())
		})
	}
}

// If a node reports an unknown outcome, the client retries the write to determine the outcome.
func TestUnknownOutcomesAreRetried(t *testing.T) {
	for _, code := range []kvoncev1.Code{kvoncev1.Code_LEADERSHIP_LOST, kvoncev1.Code_TIMEOUT} {
		t.Run(code.String(), func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.SetScript(fake.Once(fake.IsWrite, func() fake.Action {
				a := fake.RespondWith(code, kvoncev1.Outcome_UNKNOWN)
				return a
			}))
			_, err := f.open().Put(testCtx(t), "k", nil)
			require.NoError(t, err)
		})
	}
}

// The client waits for the retry_after delay of a refusal before it retries.
func TestClientHonorsRetryAfter(t *testing.T) {
	f := newFakeCluster(t, 1)
	var first, second atomic.Int64
	f.SetScript(fake.Writes(func() fake.Action {
		if first.CompareAndSwap(0, time.Now().UnixNano()) {
			a := fake.Reject(kvoncev1.Code_BUSY)
			a.Response.RetryAfterMs = 120
			return a
		}
		second.Store(time.Now().UnixNano())
		return fake.Serve
	}))
	_, err := f.open().Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.GreaterOrEqual(t, time.Duration(second.Load()-first.Load()), 115*time.Millisecond)
}

// A failure from the state machine is final: it is not retried, and its outcome is NotApplied.
func TestCommittedFailureIsNotRetried(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.Registry.Set("k", "text")
	c := f.open()
	_, err := c.Increment(testCtx(t), "k", 1)
	require.ErrorIs(t, err, ErrNotANumber)
	require.Equal(t, NotApplied, OutcomeOf(err))
	var e *Error
	require.ErrorAs(t, err, &e)
	require.NotZero(t, e.Meta.Index)
	require.Len(t, f.Requests(fake.IsWrite), 1)
}

// A non-retryable refusal ends the call. The outcome is NotApplied if every attempt was refused,
// and Unknown if an earlier attempt was lost.
func TestNonRetryableRefusalEndsTheCall(t *testing.T) {
	t.Parallel()
	for _, code := range []kvoncev1.Code{kvoncev1.Code_INVALID_ARGUMENT, kvoncev1.Code_REQUEST_TOO_LARGE, kvoncev1.Code_INVALID, kvoncev1.Code_WRONG_SECRET} {
		t.Run(code.String(), func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.SetScript(fake.Writes(func() fake.Action { return fake.Reject(code) }))
			_, err := f.open().Put(testCtx(t), "k", nil)
			require.Equal(t, NotApplied, OutcomeOf(err), err)
			require.Len(t, f.Requests(fake.IsWrite), 1)

			var lost atomic.Bool
			f.SetScript(fake.Writes(func() fake.Action {
				if lost.CompareAndSwap(false, true) {
					return fake.ApplyAndDisconnect
				}
				return fake.Reject(code)
			}))
			_, err = f.open().Put(testCtx(t), "k", nil)
			require.Equal(t, Unknown, OutcomeOf(err), err)
			var u *UnknownError
			require.ErrorAs(t, err, &u)
			<-u.Done() // the outcome is permanently unknown
		})
	}
}

// If the cluster can no longer report the outcome for a sequence number, the write's outcome stays
// Unknown and the write is not retried. Later writes still succeed.
func TestUndeterminableOutcomeIsNotRetried(t *testing.T) {
	for _, code := range []kvoncev1.Code{kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Code_SEQUENCE_REUSED} {
		t.Run(code.String(), func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.SetScript(fake.Once(fake.IsWrite, func() fake.Action { return fake.RespondWith(code, kvoncev1.Outcome_UNKNOWN) }))
			c := f.open()
			_, err := c.Put(testCtx(t), "k", nil)
			require.Equal(t, Unknown, OutcomeOf(err))
			var u *UnknownError
			require.ErrorAs(t, err, &u)
			_, err = u.Wait(testCtx(t))
			require.Equal(t, Unknown, OutcomeOf(err))
			_, err = c.Put(testCtx(t), "k", nil)
			require.NoError(t, err)
			require.Len(t, f.Requests(fake.IsWrite), 2)
		})
	}
}

// A write that was applied, but whose response is no longer retained, returns ErrAnswerGone with
// outcome Applied (G4).
func TestDiscardedResponseIsReportedAsApplied(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(fake.Writes(func() fake.Action { return fake.RespondWith(kvoncev1.Code_ANSWER_GONE, kvoncev1.Outcome_APPLIED) }))
	_, err := f.open().Put(testCtx(t), "k", nil)
	require.ErrorIs(t, err, ErrAnswerGone)
	require.Equal(t, Applied, OutcomeOf(err))
}

// Every kind of call returns when its context is done, whatever state the cluster is in. The error
// wraps the context's error, and the outcome is NotApplied unless a write may have run.
func TestEveryCallReturnsWhenItsContextIsDone(t *testing.T) {
	t.Parallel()
	states := map[string]struct {
		script fake.Script
		silent bool
		down   bool
		sent   bool
	}{
		"all nodes are down":         {down: true},
		"handshakes hang":            {silent: true},
		"no registration":            {script: func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Ignore }},
		"registration refused":       {script: func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(kvoncev1.Code_NOT_READY) }},
		"requests are refused":       {script: func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return registerOnly(r, rejectFor(time.Minute)) }},
		"responses are lost":         {script: func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return registerOnly(r, fake.Ignore) }, sent: true},
		"streams break at a request": {script: func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return registerOnly(r, fake.Disconnect) }, sent: true},
	}
	for name, s := range states {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 2)
				f.SetScript(s.script)
				for _, n := range f.Nodes {
					n.Silent = s.silent
					if s.down {
						n.Stop()
					}
				}
				for call := range everyCall(nil) {
					do := everyCall(f.open())[call]
					ctx := within(t, 60*time.Millisecond)
					began := time.Now()
					err := do(ctx)
					require.Less(t, time.Since(began), 2*time.Second, call)
					require.ErrorIs(t, err, context.DeadlineExceeded, call)
					want := NotApplied
					if s.sent && call == "put" {
						want = Unknown
					}
					require.Equal(t, want, OutcomeOf(err), "%s: %v", call, err)
					if s.down {
						require.ErrorIs(t, err, ErrUnavailable, call)
					}
				}
			})
		})
	}
}

// rejectFor returns an action that refuses a request with a retry_after delay of d.
func rejectFor(d time.Duration) fake.Action {
	a := fake.Reject(kvoncev1.Code_BUSY)
	a.Response.RetryAfterMs = uint64(d.Milliseconds())
	return a
}

func registerOnly(r *kvoncev1.Request, a fake.Action) fake.Action {
	if r.GetRegister() != nil {
		return fake.Serve
	}
	return a
}

func everyCall(c *Client) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"put":          func(ctx context.Context) error { _, err := c.Put(ctx, "k", nil); return err },
		"get":          func(ctx context.Context) error { _, err := c.Get(ctx, "k"); return err },
		"serializable": func(ctx context.Context) error { _, err := c.Get(ctx, "k", Serializable()); return err },
		"list": func(ctx context.Context) error {
			for _, err := range c.List(ctx, "k") {
				return err
			}
			return errors.New("nothing was listed, and no error")
		},
	}
}

// The error of a cancelled call matches both the context's cause and context.Canceled.
func TestErrorWrapsTheContextCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
		c := f.open()
		cause := errors.New("the user went home")
		ctx, cancel := context.WithCancelCause(t.Context())
		failed := make(chan error)
		go func() {
			_, err := c.Put(ctx, "k", nil)
			failed <- err
		}()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		cancel(cause)
		err := <-failed
		require.ErrorIs(t, err, cause)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, Unknown, OutcomeOf(err))

		ctx, cancelNow := context.WithCancel(t.Context())
		cancelNow()
		_, err = c.Put(ctx, "k", nil)
		require.Equal(t, NotApplied, OutcomeOf(err), "nothing is sent for a context that is already done")
		require.Len(t, f.Requests(fake.IsWrite), 1)
	})
}

// Oversized requests and empty keys are rejected without contacting the cluster.
func TestInvalidRequestsAreRejectedLocally(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open()
	ctx := testCtx(t)
	_, err := c.Put(ctx, "k", make([]byte, MaxRequestBytes))
	require.ErrorIs(t, err, ErrTooLarge)
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.ErrorContains(t, err, "2097152")
	for _, err := range []error{
		errOf(c.Put(ctx, "", nil)), errOf(c.Get(ctx, "")), errOf(c.Delete(ctx, "")), errOf(c.Increment(ctx, "", 1)),
		errOf(c.Append(ctx, "", nil)), errOf(c.DeletePrefix(ctx, "")), errOf(c.Unregistered().Put(ctx, "", nil)),
	} {
		require.ErrorIs(t, err, ErrKeyEmpty)
		require.Equal(t, NotApplied, OutcomeOf(err))
	}
	require.Empty(t, f.Requests(func(*kvoncev1.Request) bool { return true }))
}

// The client disconnects from a leader that stops responding, for example after SIGSTOP. It resends
// the in-flight requests to another node, with the same sequence numbers.
func TestClientFailsOverFromUnresponsiveLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.open(engine.WithSilence(100*time.Millisecond), engine.WithCheckInterval(10*time.Millisecond))
		_, err := c.Put(testCtx(t), "a", nil)
		require.NoError(t, err)
		f.SetScript(func(n *fake.Node, r *kvoncev1.Request) fake.Action {
			if n.ID == "n1" {
				return fake.Ignore
			}
			return fake.Serve
		})
		f.SetLeader("n2")
		r, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.NotEqual(t, "n1", r.Node)
		sent := f.Requests(func(r *kvoncev1.Request) bool { return string(r.GetWrite().GetCommand().GetPut().GetKey()) == "k" })
		require.Greater(t, len(sent), 1)
		require.Equal(t, sent[0].Request.GetWrite().GetSequence(), sent[len(sent)-1].Request.GetWrite().GetSequence())
	})
}

// Every increment takes effect exactly once with many concurrent callers, while streams keep
// breaking before or after a write is applied (G1).
func TestIncrementsApplyOnceUnderFaults(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, 3)
	var n atomic.Int64
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		if !fake.IsWrite(r) {
			return fake.Serve
		}
		switch n.Add(1) % 23 {
		case 5:
			return fake.Disconnect
		case 11:
			return fake.ApplyAndDisconnect
		case 17:
			return fake.Reject(kvoncev1.Code_NOT_LEADER)
		}
		return fake.Serve
	})
	c := f.open(engine.WithQuickReconnects())
	const callers, each = 8, 40
	var group sync.WaitGroup
	for range callers {
		group.Go(func() {
			for range each {
				if _, err := c.Increment(testCtx(t), "n", 1); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	group.Wait()
	g, err := c.Get(testCtx(t), "n")
	require.NoError(t, err)
	require.Equal(t, "320", string(g.Value))
	require.NoError(t, c.Close(testCtx(t)))
	require.False(t, f.Registry.View().Closes[0].GetUnresolved())
	require.EqualValues(t, callers*each+1, f.Registry.View().Closes[0].GetFirstOutstanding())
}

// An idle client sends a keepalive after a third of its TTL. The keepalive also acknowledges the
// responses that the client has received. Writes make keepalives unnecessary. The client keeps its
// registration even if keepalives get no response.
func TestIdleClientSendsKeepalives(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.Registry.TtlMs = 30_000
		c := f.open()
		_, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		id := c.ClientID()

		time.Sleep(9 * time.Second)
		synctest.Wait()
		require.Empty(t, f.Requests(fake.IsKeepalive))
		time.Sleep(2 * time.Second)
		synctest.Wait()
		touches := f.Requests(fake.IsKeepalive)
		require.Len(t, touches, 1)
		require.EqualValues(t, 2, touches[0].Request.GetTouch().GetProgress().GetFirstOutstanding())

		for range 10 {
			_, err := c.Put(testCtx(t), "k", nil)
			require.NoError(t, err)
			time.Sleep(5 * time.Second)
		}
		require.Len(t, f.Requests(fake.IsKeepalive), 1, "writes replace keepalives")

		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return fake.Ignore })
		time.Sleep(10 * time.Minute)
		require.Equal(t, id, c.ClientID(), "only the cluster can expire a client")
		require.Less(t, len(f.Requests(fake.IsKeepalive)), 600, "an unresponsive node must not be flooded with keepalives")
		f.SetScript(nil)
		time.Sleep(10 * time.Second)
		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, id, c.ClientID())
		require.NoError(t, c.Close(testCtx(t)))
		f.Nodes[0].Stop()
	})
}

func isRegister(r *kvoncev1.Request) bool { return r.GetRegister() != nil }
