package client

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

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// once returns a script that applies the action to the first matching request, and serves all
// others.
func once(match func(*kvoncev1.Request) bool, a func() action) script {
	var done atomic.Bool
	return func(_ *fakeNode, r *kvoncev1.Request) action {
		if match(r) && done.CompareAndSwap(false, true) {
			return a()
		}
		return serve
	}
}

// writes returns a script that applies the action to every write, and serves all other requests.
func writes(a func() action) script {
	return func(_ *fakeNode, r *kvoncev1.Request) action {
		if isWrite(r) {
			return a()
		}
		return serve
	}
}

func always(a action) func() action { return func() action { return a } }

// A write whose response was lost is retried with the same sequence number, salt and command. It
// takes effect once (G1) and returns the original response (G3).
func TestRetryAfterLostResponseIsDeduplicated(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.setScript(once(isWrite, always(applyAndDisconnect)))
	c := f.open()
	r, err := c.Increment(testCtx(t), "n", 5)
	require.NoError(t, err)
	require.EqualValues(t, 5, r.Value)
	require.True(t, r.Replayed)

	attempts := f.requests(isWrite)
	require.Len(t, attempts, 2)
	a, b := attempts[0].request.GetWrite(), attempts[1].request.GetWrite()
	require.Equal(t, a.GetSequence(), b.GetSequence())
	require.Equal(t, a.GetSalt(), b.GetSalt())
	require.Len(t, a.GetSalt(), SaltBytes)
	require.True(t, proto.Equal(a.GetCommand(), b.GetCommand()))
	require.Equal(t, attempts[0].client, attempts[1].client)
	require.Equal(t, "5", string(f.registry.view().keys["n"]))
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
			f.setScript(writes(func() action {
				if n.Add(1) <= 3 {
					return refuse(code)
				}
				return serve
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
			f.setScript(once(isWrite, func() action {
				a := respondWith(code, kvoncev1.Outcome_UNKNOWN)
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
	f.setScript(writes(func() action {
		if first.CompareAndSwap(0, time.Now().UnixNano()) {
			a := refuse(kvoncev1.Code_BUSY)
			a.response.RetryAfterMs = 120
			return a
		}
		second.Store(time.Now().UnixNano())
		return serve
	}))
	_, err := f.open().Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.GreaterOrEqual(t, time.Duration(second.Load()-first.Load()), 115*time.Millisecond)
}

// A failure from the state machine is final: it is not retried, and its outcome is NotApplied.
func TestCommittedFailureIsNotRetried(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.registry.set("k", "text")
	c := f.open()
	_, err := c.Increment(testCtx(t), "k", 1)
	require.ErrorIs(t, err, ErrNotANumber)
	require.Equal(t, NotApplied, OutcomeOf(err))
	var e *Error
	require.ErrorAs(t, err, &e)
	require.NotZero(t, e.Meta.Index)
	require.Len(t, f.requests(isWrite), 1)
}

// A non-retryable refusal ends the call. The outcome is NotApplied if every attempt was refused,
// and Unknown if an earlier attempt was lost.
func TestNonRetryableRefusalEndsTheCall(t *testing.T) {
	t.Parallel()
	for _, code := range []kvoncev1.Code{kvoncev1.Code_INVALID_ARGUMENT, kvoncev1.Code_REQUEST_TOO_LARGE, kvoncev1.Code_INVALID, kvoncev1.Code_WRONG_SECRET} {
		t.Run(code.String(), func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.setScript(writes(func() action { return refuse(code) }))
			_, err := f.open().Put(testCtx(t), "k", nil)
			require.Equal(t, NotApplied, OutcomeOf(err), err)
			require.Len(t, f.requests(isWrite), 1)

			var lost atomic.Bool
			f.setScript(writes(func() action {
				if lost.CompareAndSwap(false, true) {
					return applyAndDisconnect
				}
				return refuse(code)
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
			f.setScript(once(isWrite, func() action { return respondWith(code, kvoncev1.Outcome_UNKNOWN) }))
			c := f.open()
			_, err := c.Put(testCtx(t), "k", nil)
			require.Equal(t, Unknown, OutcomeOf(err))
			var u *UnknownError
			require.ErrorAs(t, err, &u)
			_, err = u.Wait(testCtx(t))
			require.Equal(t, Unknown, OutcomeOf(err))
			_, err = c.Put(testCtx(t), "k", nil)
			require.NoError(t, err)
			require.Len(t, f.requests(isWrite), 2)
		})
	}
}

// A write that was applied, but whose response is no longer retained, returns ErrAnswerGone with
// outcome Applied (G4).
func TestDiscardedResponseIsReportedAsApplied(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.setScript(writes(func() action { return respondWith(kvoncev1.Code_ANSWER_GONE, kvoncev1.Outcome_APPLIED) }))
	_, err := f.open().Put(testCtx(t), "k", nil)
	require.ErrorIs(t, err, ErrAnswerGone)
	require.Equal(t, Applied, OutcomeOf(err))
}

// Every kind of call returns when its context is done, whatever state the cluster is in. The error
// wraps the context's error, and the outcome is NotApplied unless a write may have run.
func TestEveryCallReturnsWhenItsContextIsDone(t *testing.T) {
	t.Parallel()
	states := map[string]struct {
		script script
		silent bool
		down   bool
		sent   bool
	}{
		"all nodes are down":         {down: true},
		"handshakes hang":            {silent: true},
		"no registration":            {script: func(*fakeNode, *kvoncev1.Request) action { return ignore }},
		"registration refused":       {script: func(*fakeNode, *kvoncev1.Request) action { return refuse(kvoncev1.Code_NOT_READY) }},
		"requests are refused":       {script: func(_ *fakeNode, r *kvoncev1.Request) action { return registerOnly(r, refuseFor(time.Minute)) }},
		"responses are lost":         {script: func(_ *fakeNode, r *kvoncev1.Request) action { return registerOnly(r, ignore) }, sent: true},
		"streams break at a request": {script: func(_ *fakeNode, r *kvoncev1.Request) action { return registerOnly(r, disconnect) }, sent: true},
	}
	for name, s := range states {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 2)
				f.setScript(s.script)
				for _, n := range f.nodes {
					n.silent = s.silent
					if s.down {
						n.stop()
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

// refuseFor returns an action that refuses a request with a retry_after delay of d.
func refuseFor(d time.Duration) action {
	a := refuse(kvoncev1.Code_BUSY)
	a.response.RetryAfterMs = uint64(d.Milliseconds())
	return a
}

func registerOnly(r *kvoncev1.Request, a action) action {
	if r.GetRegister() != nil {
		return serve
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
		f.setScript(writes(always(ignore)))
		c := f.open()
		cause := errors.New("the user went home")
		ctx, cancel := context.WithCancelCause(t.Context())
		failed := make(chan error)
		go func() {
			_, err := c.Put(ctx, "k", nil)
			failed <- err
		}()
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 1 }, testTimeout, time.Millisecond)
		cancel(cause)
		err := <-failed
		require.ErrorIs(t, err, cause)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, Unknown, OutcomeOf(err))

		ctx, cancelNow := context.WithCancel(t.Context())
		cancelNow()
		_, err = c.Put(ctx, "k", nil)
		require.Equal(t, NotApplied, OutcomeOf(err), "nothing is sent for a context that is already done")
		require.Len(t, f.requests(isWrite), 1)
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
	require.Empty(t, f.requests(func(*kvoncev1.Request) bool { return true }))
}

func errOf[R any](_ R, err error) error { return err }

// The client disconnects from a leader that stops responding, for example after SIGSTOP. It resends
// the in-flight requests to another node, with the same sequence numbers.
func TestClientFailsOverFromUnresponsiveLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.open(WithSilence(100*time.Millisecond), WithCheckInterval(10*time.Millisecond))
		_, err := c.Put(testCtx(t), "a", nil)
		require.NoError(t, err)
		f.setScript(func(n *fakeNode, r *kvoncev1.Request) action {
			if n.id == "n1" {
				return ignore
			}
			return serve
		})
		f.setLeader("n2")
		r, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.NotEqual(t, "n1", r.Node)
		sent := f.requests(func(r *kvoncev1.Request) bool { return string(r.GetWrite().GetCommand().GetPut().GetKey()) == "k" })
		require.Greater(t, len(sent), 1)
		require.Equal(t, sent[0].request.GetWrite().GetSequence(), sent[len(sent)-1].request.GetWrite().GetSequence())
	})
}

// A stream counts as unresponsive if one request gets no response for too long, even if other
// requests are getting responses.
func TestOneStalledRequestMarksStreamUnresponsive(t *testing.T) {
	l := newStream("a", "n", nil)
	timing := defaultTiming()
	now := time.Unix(0, 0)
	stalled := l.send(attempt{at: now})
	for range 20 {
		now = now.Add(time.Second)
		tag := l.send(attempt{at: now})
		_, ok := l.take(tag, now)
		require.True(t, ok)
		l.noteReceived(1<<20, now)
		require.Equal(t, now.Sub(time.Unix(0, 0)) > timing.response, l.unresponsive(&timing, now))
	}
	_, ok := l.take(stalled, now)
	require.True(t, ok)
	require.False(t, l.unresponsive(&timing, now.Add(time.Hour)), "no request is in flight")
}

func TestStreamIsUnresponsiveOnceADownloadStops(t *testing.T) {
	l := newStream("a", "n", nil)
	timing := defaultTiming()
	l.send(attempt{at: time.Unix(0, 0)})
	for second := range int64(40) {
		now, received := time.Unix(second, 0), uint64(10_000)
		if second > 30 {
			received = 40 // a ping
		}
		l.noteReceived(received, now)
		require.Equal(t, second > 32, l.unresponsive(&timing, now), "after %d s", second)
	}
}

func TestDownloadDoesNotPostponeTheRescueOfALifetime(t *testing.T) {
	l := newStream("a", "n", &identity{lifetime: &lifetime{}})
	l.send(attempt{at: time.Unix(0, 0)})
	l.noteReceived(10_000, time.Unix(1, 0))
	l.noteReceived(10_000, time.Unix(2, 0))
	require.True(t, l.endangersLifetime(time.Unix(2, 0)))
}

func TestFastUploadRestoresTheResponseTimeout(t *testing.T) {
	timing := defaultTiming()
	for took, restored := range map[time.Duration]bool{time.Millisecond: true, 4 * time.Second: false} {
		l := newStream("a", "n", nil)
		l.take(l.send(attempt{call: &call{timeouts: 3}, size: frameBytes, at: time.Unix(0, 0)}), time.Unix(0, 0).Add(took))
		l.send(attempt{size: frameBytes, at: time.Unix(10, 0)})
		require.Equal(t, restored, l.unresponsive(&timing, time.Unix(14, 0)))
	}
}

// The response timeout grows with the number of bytes in flight, to allow for slow connections.
func TestResponseTimeoutGrowsWithBytesInFlight(t *testing.T) {
	l := newStream("a", "n", nil)
	timing := defaultTiming()
	l.send(attempt{size: MaxRequestBytes, at: time.Unix(0, 0)})
	require.False(t, l.unresponsive(&timing, time.Unix(6, 0)))
	require.True(t, l.unresponsive(&timing, time.Unix(60, 0)))
}

// Every increment takes effect exactly once with many concurrent callers, while streams keep
// breaking before or after a write is applied (G1).
func TestIncrementsApplyOnceUnderFaults(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, 3)
	var n atomic.Int64
	f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
		if !isWrite(r) {
			return serve
		}
		switch n.Add(1) % 23 {
		case 5:
			return disconnect
		case 11:
			return applyAndDisconnect
		case 17:
			return refuse(kvoncev1.Code_NOT_LEADER)
		}
		return serve
	})
	c := f.open(WithQuickReconnects())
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
	require.False(t, f.registry.view().closes[0].GetUnresolved())
	require.EqualValues(t, callers*each+1, f.registry.view().closes[0].GetFirstOutstanding())
}

// An idle client sends a keepalive after a third of its TTL. The keepalive also acknowledges the
// responses that the client has received. Writes make keepalives unnecessary. The client keeps its
// registration even if keepalives get no response.
func TestIdleClientSendsKeepalives(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.registry.ttlMs = 30_000
		c := f.open()
		_, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		id := c.ClientID()

		time.Sleep(9 * time.Second)
		synctest.Wait()
		require.Empty(t, f.requests(isTouch))
		time.Sleep(2 * time.Second)
		synctest.Wait()
		touches := f.requests(isTouch)
		require.Len(t, touches, 1)
		require.EqualValues(t, 2, touches[0].request.GetTouch().GetProgress().GetFirstOutstanding())

		for range 10 {
			_, err := c.Put(testCtx(t), "k", nil)
			require.NoError(t, err)
			time.Sleep(5 * time.Second)
		}
		require.Len(t, f.requests(isTouch), 1, "writes replace keepalives")

		f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action { return ignore })
		time.Sleep(10 * time.Minute)
		require.Equal(t, id, c.ClientID(), "only the cluster can expire a client")
		require.Less(t, len(f.requests(isTouch)), 600, "an unresponsive node must not be flooded with keepalives")
		f.setScript(nil)
		time.Sleep(10 * time.Second)
		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, id, c.ClientID())
		require.NoError(t, c.Close(testCtx(t)))
		f.nodes[0].stop()
	})
}

func isTouch(r *kvoncev1.Request) bool { return r.GetTouch() != nil }

func isRegister(r *kvoncev1.Request) bool { return r.GetRegister() != nil }
