package engine_test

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

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A registration whose response was lost is retried with the same verifier, so only one client is
// created.
func TestRetriedRegistrationCreatesOneClient(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.SetScript(fake.Once(isRegister, fake.Always(fake.ApplyAndDisconnect)))
	c := f.open(WithName("shop"), WithTTL(time.Minute), WithOrdered())
	require.NoError(t, put(testCtx(t), c, "k"))
	require.Len(t, f.Registry.View().Clients, 1)
	require.EqualValues(t, 1, c.ClientID())
	sent := f.Requests(isRegister)
	require.Len(t, sent, 2)
	a, b := sent[0].Request.GetRegister(), sent[1].Request.GetRegister()
	require.Equal(t, a.GetVerifier(), b.GetVerifier())
	require.Equal(t, "shop", b.GetName())
	require.EqualValues(t, 60_000, b.GetTtlMs())
	require.True(t, b.GetOrdered())
	require.Zero(t, sent[1].Client, "the handshake before a registration has no client ID")
}

// If another client already uses the verifier, the registration is retried with a new verifier.
func TestRegistrationReplacesAVerifierThatIsInUse(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(fake.Once(isRegister, func() fake.Action { return fake.Reject(kvoncev1.Code_VERIFIER_USED) }))
	require.NoError(t, put(testCtx(t), f.open(), "k"))
	sent := f.Requests(isRegister)
	require.NotEqual(t, sent[0].Request.GetRegister().GetVerifier(), sent[1].Request.GetRegister().GetVerifier())
}

// While the client registry is full, the registration is retried until the caller's context is
// done. The error reports the reason.
func TestRegistrationIsRetriedWhileRegistryIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.Registry.MaxClients = 0
		c := f.open()
		err := put(within(t, 50*time.Millisecond), c, "k")
		require.ErrorIs(t, err, ErrClientsFull)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, NotApplied, OutcomeOf(err))

		waiting := make(chan error, 1)
		go func() { waiting <- put(testCtx(t), c, "k") }()
		f.Registry.Mu.Lock()
		f.Registry.MaxClients = 1
		f.Registry.Mu.Unlock()
		require.NoError(t, <-waiting)
	})
}

// A rejected registration fails the writes that are waiting for it. The next write registers again.
func TestRejectedRegistrationFailsWaitingWrites(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(fake.Once(isRegister, func() fake.Action { return fake.Reject(kvoncev1.Code_INVALID) }))
	c := f.open(WithTTL(time.Hour))
	err := put(testCtx(t), c, "k")
	require.ErrorIs(t, err, ErrInvalid)
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.NoError(t, put(testCtx(t), c, "k"))
}

// With eager registration, Open returns either a registered client or an error.
func TestEagerRegistration(t *testing.T) {
	f := newFakeCluster(t, 1)
	require.NotZero(t, f.open(WithEagerRegistration()).ClientID())

	f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Ignore })
	_, err := Open(within(t, 50*time.Millisecond), WithEndpoints(f.Endpoints()...), WithDialOptions(dialer(f)), WithEagerRegistration())
	require.ErrorIs(t, err, context.DeadlineExceeded)
	f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(kvoncev1.Code_INVALID) })
	_, err = Open(testCtx(t), WithEndpoints(f.Endpoints()...), WithDialOptions(dialer(f)), WithEagerRegistration())
	require.ErrorIs(t, err, ErrInvalid)
}

// Reads do not register the client.
func TestReadsDoNotRegister(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open()
	_, err := c.Get(testCtx(t), "k")
	require.ErrorIs(t, err, ErrNotFound)
	require.Empty(t, f.Requests(isRegister))
	require.NoError(t, put(testCtx(t), c, "k"))
	_, err = c.Get(testCtx(t), "k")
	require.NoError(t, err)
}

// An expired client learns the outcome of each request. A write that ran is reported as Applied,
// without its response. A write that did not run is resent under the next registration if its
// caller is still waiting (G4, G10).
func TestExpiredClientResendsOnlyWritesThatDidNotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var before atomic.Bool
		before.Store(true)
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsWrite(r) && before.Load() {
				return fake.Action{Apply: strings.HasPrefix(string(r.GetWrite().GetCommand().GetPut().GetKey()), "ran"), Mute: true}
			}
			return fake.Serve
		})
		c := f.open()
		results := make(map[string]chan error)
		for _, key := range []string{"ran 1", "lost 1", "ran 2", "lost 2"} {
			result := make(chan error, 1)
			results[key] = result
			go func() { result <- put(testCtx(t), c, key) }()
		}
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 4 }, testTimeout, time.Millisecond)
		old := c.ClientID()
		before.Store(false)
		f.Registry.Expire()
		f.Restart()
		for key, result := range results {
			err := <-result
			if strings.HasPrefix(key, "ran") {
				require.ErrorIs(t, err, ErrClientExpired)
				require.ErrorIs(t, err, ErrAnswerGone)
				require.Equal(t, Applied, OutcomeOf(err))
			} else {
				require.NoError(t, err)
			}
			require.NotNil(t, f.Registry.View().Keys[key])
		}
		require.Greater(t, c.ClientID(), old)
		for cmd, n := range f.Registry.View().Effects {
			require.Equal(t, 1, n, cmd)
		}
		salts := map[string]bool{}
		for _, s := range f.Requests(func(r *kvoncev1.Request) bool { return string(r.GetWrite().GetCommand().GetPut().GetKey()) == "lost 1" }) {
			salts[fmt.Sprintf("%d %x", s.Client, s.Request.GetWrite().GetSalt())] = true
		}
		require.Len(t, salts, 2, "a reissued write must have a new salt")
	})
}

// After the client expires, a write whose caller has stopped waiting gets its final outcome. It is
// not resent under a new registration.
func TestG10AbandonedWritesAreNotResentAfterExpiry(t *testing.T) {
	for _, ran := range []bool{false, true} {
		t.Run(fmt.Sprintf("ran=%v", ran), func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.SetScript(fake.MuteWrites{Apply: ran}.Script)
			c := f.open()
			u := requireUnknown(t, putting(c, "k"))
			require.Eventually(t, func() bool {
				return len(f.Requests(fake.IsWrite)) == 1 && ran == (f.Registry.View().Keys["k"] != nil)
			}, testTimeout, time.Millisecond, "the request must arrive before the client expires")
			f.SetScript(nil)
			f.Registry.Expire()
			f.Restart()
			_, err := u.Wait(testCtx(t))
			require.ErrorIs(t, err, ErrClientExpired)
			want := NotApplied
			if ran {
				want = Applied
			}
			require.Equal(t, want, OutcomeOf(err))
			require.NoError(t, put(testCtx(t), c, "next"))
			require.Equal(t, ran, f.Registry.View().Keys["k"] != nil)
			for _, s := range f.Requests(fake.IsWrite) {
				if string(s.Request.GetWrite().GetCommand().GetPut().GetKey()) == "k" {
					require.EqualValues(t, 1, s.Client, "G10")
				}
			}
		})
	}
}

// After an ordered client expires, the writes that did not run are resent under the next
// registration in their original order, before any write that was never sent.
func TestOrderedClientKeepsWriteOrderAfterExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.Registry.Window = 6
		var before atomic.Bool
		before.Store(true)
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsWrite(r) && before.Load() {
				return fake.Ignore
			}
			return fake.Serve
		})
		c := f.open(WithOrdered())
		var calls sync.WaitGroup
		for i := range 9 { // Six writes are sent, and three wait for a slot in the request window.
			calls.Go(func() {
				if _, err := c.Append(testCtx(t), "log", []byte{'a' + byte(i)}); err != nil {
					t.Error(err)
				}
			})
			require.Eventually(t, func() bool {
				return testclient.DriverOf(c).State().Open == i+1 && (i >= 6 || len(f.Requests(fake.IsWrite)) == i+1)
			}, testTimeout, time.Millisecond)
		}
		f.Registry.Expire()
		before.Store(false)
		f.Restart()
		calls.Wait()
		require.Equal(t, "abcdefghi", string(f.Registry.View().Keys["log"]))
	})
}

// A write is moved to a new registration at most MaxReissues times.
func TestReissuesAfterRepeatedExpiryAreLimited(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		if fake.IsWrite(r) {
			f.Registry.Expire()
		}
		return fake.Serve
	})
	err := put(testCtx(t), f.open(), "k")
	require.ErrorIs(t, err, ErrClientExpired)
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.Len(t, f.Requests(fake.IsWrite), engine.MaxReissues+1)
}

// The cluster does not treat an unknown client as a new one (G8). The outcome of writes that were
// already sent stays Unknown permanently, and only new calls use a new registration (G10).
func TestG10WritesOfUnknownClientAreNotResent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.MuteWrites{}.Script)
		c := f.open()
		sent := make(chan error, 1)
		go func() { sent <- put(testCtx(t), c, "k") }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		old := c.ClientID()
		f.SetScript(nil)
		f.Registry.Wipe()
		f.Restart()
		err := <-sent
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
		require.NoError(t, put(testCtx(t), c, "next"))
		require.NotEqual(t, old, c.ClientID())
		require.Nil(t, f.Registry.View().Keys["k"])
	})
}

// An idle client that has expired registers again on its next write, without returning an error.
func TestIdleClientRegistersAgainAfterExpiry(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open()
	require.NoError(t, put(testCtx(t), c, "a"))
	f.Registry.Expire()
	require.NoError(t, put(testCtx(t), c, "b"))
	require.EqualValues(t, 2, c.ClientID())
}

// If every endpoint belongs to another cluster, writes that were sent fail as Unknown, and no
// request goes to that cluster. The client stays bound to its own cluster, which may come back.
func TestClientNeverWritesToAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.SetScript(fake.MuteWrites{}.Script)
		c := f.open()
		sent := make(chan error, 1)
		go func() { sent <- put(testCtx(t), c, "k") }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		f.SetScript(nil)
		own := f.Registry.SetClusterID([]byte("fedcba9876543210"))
		f.Restart()
		err := <-sent
		require.ErrorIs(t, err, ErrWrongCluster)
		require.Equal(t, Unknown, OutcomeOf(err))
		for range 3 {
			err = put(testCtx(t), c, "next")
			require.ErrorIs(t, err, ErrWrongCluster)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
		require.Empty(t, f.Registry.View().Keys)
		f.Registry.SetClusterID(own)
		f.Restart()
		require.NoError(t, put(testCtx(t), c, "next"))
		for _, s := range f.Requests(fake.IsWrite)[1:] {
			require.NotEqual(t, "k", string(s.Request.GetWrite().GetCommand().GetPut().GetKey()), "never to another cluster")
		}
	})
}

// If the only reachable node belongs to another cluster, the unreachable nodes may still come back.
// Calls wait for those nodes, and a call that times out reports ErrWrongCluster.
func TestClientDoesNotSwitchClustersDuringAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.Nodes[2].Wrong = true
		c := f.open()
		require.NoError(t, put(testCtx(t), c, "a"))
		id := c.ClientID()
		f.Nodes[0].Stop()
		f.Nodes[1].Stop()
		synctest.Wait() // wait until the client has noticed the outage
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := put(ctx, c, "b")
		require.ErrorIs(t, err, ErrWrongCluster)
		require.Equal(t, NotApplied, OutcomeOf(err))
		waiting := make(chan error, 1)
		go func() { waiting <- put(testCtx(t), c, "c") }()
		synctest.Wait()
		f.Nodes[0].Start()
		f.Nodes[1].Start()
		require.NoError(t, <-waiting)
		require.Equal(t, id, c.ClientID())
	})
}

// One endpoint that belongs to another cluster does not affect a client whose other endpoints are
// correct.
func TestClientToleratesOneEndpointOfAnotherCluster(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, 3)
	f.Nodes[1].Wrong = true
	c := f.open(WithEndpoints(f.Nodes[2].Addr, f.Nodes[0].Addr, f.Nodes[1].Addr))
	require.NoError(t, put(testCtx(t), c, "a"))
	id := c.ClientID()
	for range 3 {
		f.Nodes[0].Stop()
		f.Nodes[0].Start()
		require.NoError(t, put(testCtx(t), c, "b"))
	}
	require.Equal(t, id, c.ClientID())
}

// An ordered client's writes are applied in sequence order, even when attempts are refused and
// streams break.
func TestOrderedClientKeepsWriteOrderUnderFaults(t *testing.T) {
	f := newFakeCluster(t, 1)
	var n atomic.Int64
	f.SetScript(fake.Writes(func() fake.Action {
		switch n.Add(1) % 17 {
		case 3:
			return fake.Reject(kvoncev1.Code_BUSY)
		case 9:
			return fake.Disconnect
		case 14:
			return fake.ApplyAndDisconnect
		}
		return fake.Serve
	}))
	c := f.open(WithOrdered(), engine.WithQuickReconnects())
	require.NoError(t, put(testCtx(t), c, "warm"))
	want := ""
	var calls sync.WaitGroup
	for i := range 40 {
		letter := string(rune('A' + i))
		want += letter
		before := queued(c)
		calls.Go(func() {
			if _, err := c.Append(testCtx(t), "log", []byte(letter)); err != nil {
				t.Error(err)
			}
		})
		require.Eventually(t, func() bool { return queued(c) > before }, testTimeout, 100*time.Microsecond)
	}
	calls.Wait()
	require.Equal(t, want, string(f.Registry.View().Keys["log"]))
}

// queued returns a counter that increases with each write that the client accepts.
func queued(c *Client) uint64 {
	state := testclient.DriverOf(c).State()
	return state.NextSequence + uint64(state.Unsent)
}
