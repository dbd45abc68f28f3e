package client

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// afterLoss returns a script that applies the first write but loses its response. The script runs
// the given callback before it serves the second write.
func afterLoss(then func()) fake.Script {
	var n atomic.Int32
	return fake.Writes(func() fake.Action {
		switch n.Add(1) {
		case 1:
			return fake.ApplyAndDisconnect
		case 2:
			then()
		}
		return fake.Serve
	})
}

// effects returns how many times a transaction was applied.
func (f *fakeCluster) effects(t *Txn) int {
	command := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &t.txn}}
	return f.Registry.View().Effects[command.String()]
}

// If an inbox call's response is permanently lost, the client resends the call as a new request.
// The message takes effect once, and the call returns its stored result (G10).
func TestG10InboxCallIsResentAfterItsResponseIsLost(t *testing.T) {
	for name, loss := range map[string]func(*fake.Registry){
		"the client has expired":     (*fake.Registry).Expire,
		"the client is unknown":      (*fake.Registry).Wipe,
		"the response was discarded": func(g *fake.Registry) { g.EachClient(func(c *fake.Client) { c.Responses[c.First].Acked = true }) },
		"the sequence is stale":      func(g *fake.Registry) { g.EachClient(func(c *fake.Client) { delete(c.Responses, c.First); c.First++ }) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.SetScript(afterLoss(func() { loss(f.Registry) }))
			c := f.open()
			txn := c.Txn().Then(OpPut("debited", []byte("100")))
			r, err := c.Consumer("payments").Process(testCtx(t), payment, txn, RecordResult([]byte("receipt 1")))
			require.NoError(t, err)
			require.True(t, r.Duplicate)
			require.Equal(t, "receipt 1", string(r.Result))
			require.Equal(t, 1, f.effects(txn))
			require.Len(t, f.Requests(fake.IsWrite), 3)
		})
	}
}

// An inbox call is never resent to another cluster, which would not know that the message was
// already processed.
func TestG10InboxCallIsNotResentToAnotherCluster(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(afterLoss(func() {
		f.Registry.Wipe()
		f.Registry.Mu.Lock()
		defer f.Registry.Mu.Unlock()
		f.Registry.ClusterID = []byte("fedcba9876543210")
		clear(f.Registry.Messages)
	}))
	c := f.open()
	txn := c.Txn().Then(OpPut("debited", []byte("100")))
	_, err := c.Consumer("payments").Process(testCtx(t), payment, txn)
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, Unknown, OutcomeOf(err))
	require.Equal(t, 1, f.effects(txn))
}

func owners(f *fakeCluster) (list []string) {
	for _, s := range f.Requests(fake.IsWrite) {
		list = append(list, string(s.Request.GetWrite().GetCommand().GetInbox().GetBegin().GetOwner()))
	}
	return list
}

// All retries of one Begin call use the same owner ID, even across registrations, so they get one
// grant. The lease is measured from the first attempt.
func TestBeginRetriesShareOneGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.MuteWrites{}.Script)
		c := f.open().Consumer("payments")
		responses := make(chan inboxResponse, 1)
		go func() {
			a, err := c.direct.begin(testCtx(t), &payment, leaseTerms{}, 0)
			if err != nil {
				t.Error(err)
			}
			responses <- a
		}()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		time.Sleep(time.Millisecond) // Otherwise the retry can have the same virtual time as the first attempt.
		seen := time.Now()
		f.Registry.Expire()
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsWrite(r) && len(f.Registry.View().Clients) > 0 {
				return fake.Granted(1000, 61_000)
			}
			return fake.Serve
		})
		f.Restart()
		a := <-responses
		require.True(t, a.Sent.Before(seen))
		require.Equal(t, time.Minute, a.leaseRemaining())
		sent := owners(f)
		require.Greater(t, len(sent), 2)
		require.Len(t, sent[0], ownerBytes)
		for _, owner := range sent {
			require.Equal(t, sent[0], owner)
		}
	})
}

// If a replayed grant has already expired, Begin releases it and requests a new one. The release
// prevents the message from becoming uncertain.
func TestBeginReleasesAnExpiredGrantAndRetries(t *testing.T) {
	f := newFakeCluster(t, 1)
	var n atomic.Int32
	f.SetScript(fake.Writes(func() fake.Action {
		if n.Add(1) == 1 {
			return fake.Granted(61_000, 61_000)
		}
		return fake.Granted(61_000, 121_000)
	}))
	var log bytes.Buffer
	g, done, err := f.open(WithLogger(slog.New(slog.NewTextHandler(&log, nil)))).Consumer("payments").Begin(testCtx(t), payment)
	require.NoError(t, err)
	require.Nil(t, done)
	require.NoError(t, g.Context().Err())
	require.Contains(t, log.String(), "lease expired before the grant arrived")
	sent := f.Requests(fake.IsWrite)
	require.Len(t, sent, 3)
	abandon := sent[1].Request.GetWrite().GetCommand().GetInbox().GetAbandon()
	require.EqualValues(t, 7, abandon.GetFence())
	require.True(t, abandon.GetNotSent())
	require.NotEqual(t, owners(f)[0], owners(f)[2])
}

// Once the caller stops waiting, Begin is cancelled, so that a later retry cannot acquire a grant
// that no worker holds.
func TestBeginIsCancelledWhenCallerStopsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
		k := f.open()
		_, _, err := k.Consumer("payments", WithExternal(0)).Begin(within(t, 100*time.Millisecond), payment)
		require.Equal(t, Unknown, OutcomeOf(err))
		f.SetScript(nil)
		f.Restart()
		require.NoError(t, k.Close(testCtx(t)), "the Begin call must be resolved")
		require.Empty(t, f.Registry.View().Effects)
	})
}

// A Begin that fails before it is queued has no sequence number, so there is nothing to cancel.
func TestBeginThatWasNeverQueuedSendsNothing(t *testing.T) {
	for name, isRegistered := range map[string]bool{"unregistered": false, "registered": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 1)
				c := f.open()
				if isRegistered {
					require.NoError(t, errOf(c.Increment(testCtx(t), "n", 1)))
				}
				cancelled, cancel := context.WithCancel(t.Context())
				cancel()
				_, _, err := c.Consumer("payments").Begin(cancelled, payment)
				require.Equal(t, NotApplied, OutcomeOf(err))

				require.NoError(t, errOf(c.Increment(testCtx(t), "n", 1)))
				require.NoError(t, c.Close(testCtx(t)))
				require.Empty(t, f.Requests(func(r *kvoncev1.Request) bool { return r.GetCancel() != nil }))
			})
		})
	}
}

func TestGrantContextIsCancelledWhenLeaseExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Writes(fake.Always(fake.Granted(1000, 1100))))
		g, _, err := f.open().Consumer("payments").Begin(testCtx(t), payment)
		require.NoError(t, err)
		select {
		case <-g.Context().Done():
		case <-testCtx(t).Done():
			t.Fatal("the context was not cancelled")
		}
		require.ErrorIs(t, context.Cause(g.Context()), ErrLeaseOver)
		require.ErrorIs(t, g.Extend(testCtx(t)), ErrLeaseOver)
	})
}

// The handler's context is cancelled when Handle returns, even if the grant could not be released.
func TestGrantContextIsCancelledWhenHandleReturns(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		switch k := r.GetWrite().GetCommand().GetInbox(); {
		case k.GetBegin() != nil:
			return fake.Granted(1000, 3_600_000)
		case k.GetAbandon() != nil:
			return fake.Reject(kvoncev1.Code_INVALID_ARGUMENT)
		}
		return fake.Serve
	})
	var handlerCtx context.Context
	_, err := f.open().Consumer("payments", WithLease(0)).Handle(context.Background(), payment, func(ctx context.Context, _ *Work) ([]byte, error) {
		handlerCtx = ctx
		return nil, errors.New("it broke")
	})
	require.ErrorContains(t, err, "it broke")
	require.ErrorIs(t, handlerCtx.Err(), context.Canceled)
}

// The client takes only a short lease to record a failure. If the worker crashes at that point, the
// message is blocked for a few seconds rather than for the duration of the cluster's default lease.
func TestRecordingAFailureUsesAShortLease(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(fake.Writes(fake.Always(fake.Granted(1000, 6000))))
	_, err := f.open().Consumer("payments").Handle(testCtx(t), payment, func(context.Context, *Work) ([]byte, error) {
		return nil, errors.New("it broke")
	})
	require.ErrorContains(t, err, "it broke")
	begin := f.Requests(fake.IsWrite)[0].Request.GetWrite().GetCommand().GetInbox().GetBegin()
	require.Equal(t, uint64(5000), begin.GetLeaseMs())
}

// Logs and observers identify a message, but never include its body or result.
func TestDecisionsAreLoggedAndObservedWithoutPayloads(t *testing.T) {
	f := newFakeCluster(t, 1)
	var log bytes.Buffer
	k := f.open(WithLogger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))))
	var seen []Decision
	c := k.Consumer("payments", WithObserver(func(d Decision) { seen = append(seen, d) }))
	for range 2 {
		_, err := c.Process(testCtx(t), payment, nil, RecordResult([]byte("secret result")))
		require.NoError(t, err)
	}
	require.NoError(t, k.Close(testCtx(t))) // stops all writes to the log buffer
	require.Len(t, seen, 2)
	require.Equal(t, "processed", seen[0].Status)
	require.Equal(t, "duplicate", seen[1].Status)
	require.Equal(t, []string{"payments", payment.Key, "9527", "process"}, []string{seen[0].Consumer, seen[0].Key, seen[0].CorrelationID, seen[0].Call})
	require.Contains(t, log.String(), "decision.status=duplicate")
	require.NotContains(t, log.String(), "USD 100")
	require.NotContains(t, log.String(), "secret")
}

// If a program sets Entity but not Sequence, each entity's first message is applied and all later
// ones are dropped as stale. The client warns about sequence 0 only in that case.
func TestStaleWithoutSequenceIsLogged(t *testing.T) {
	f := newFakeCluster(t, 1)
	stale := fake.Granted(1000, 0)
	stale.Response.GetCommand().GetInbox().Status = kvoncev1.InboxResult_STALE
	f.SetScript(fake.Writes(fake.Always(stale)))
	for sequence, warned := range map[uint64]bool{0: true, 7: false} {
		var log bytes.Buffer
		k := f.open(WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		_, err := k.Consumer("addresses").Process(testCtx(t), Message{Key: "a-1", Entity: "alice", Sequence: sequence}, nil)
		require.ErrorIs(t, err, ErrStale)
		require.NoError(t, k.Close(testCtx(t))) // stops all writes to the log buffer
		require.Equal(t, warned, strings.Contains(log.String(), "has sequence 0"), log.String())
	}
}

// The outcome stays Unknown if a resent inbox call is refused, because an earlier request may have
// been applied.
func TestRefusedResendLeavesOutcomeUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		lose := afterLoss(f.Registry.Expire)
		f.SetScript(func(n *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsWrite(r) && len(f.Requests(fake.IsWrite)) > 2 {
				return fake.Reject(kvoncev1.Code_BUSY)
			}
			return lose(n, r)
		})
		_, err := f.open().Consumer("payments").Process(within(t, 200*time.Millisecond), payment, nil)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, Unknown, OutcomeOf(err))
		require.Greater(t, len(f.Requests(fake.IsWrite)), 2)
	})
}
