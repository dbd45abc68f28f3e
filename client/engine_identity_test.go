package client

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

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A registration whose response was lost is retried with the same verifier, so only one client is
// created.
func TestRetriedRegistrationCreatesOneClient(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.setScript(once(isRegister, always(applyAndDisconnect)))
	c := f.open(WithName("shop"), WithTTL(time.Minute), WithOrdered())
	require.NoError(t, put(testCtx(t), c, "k"))
	require.Len(t, f.registry.view().clients, 1)
	require.EqualValues(t, 1, c.ClientID())
	sent := f.requests(isRegister)
	require.Len(t, sent, 2)
	a, b := sent[0].request.GetRegister(), sent[1].request.GetRegister()
	require.Equal(t, a.GetVerifier(), b.GetVerifier())
	require.Equal(t, "shop", b.GetName())
	require.EqualValues(t, 60_000, b.GetTtlMs())
	require.True(t, b.GetOrdered())
	require.Zero(t, sent[1].client, "the handshake before a registration has no client ID")
}

// If another client already uses the verifier, the registration is retried with a new verifier.
func TestRegistrationReplacesAVerifierThatIsInUse(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.setScript(once(isRegister, func() action { return refuse(kvoncev1.Code_VERIFIER_USED) }))
	require.NoError(t, put(testCtx(t), f.open(), "k"))
	sent := f.requests(isRegister)
	require.NotEqual(t, sent[0].request.GetRegister().GetVerifier(), sent[1].request.GetRegister().GetVerifier())
}

// While the client registry is full, the registration is retried until the caller's context is
// done. The error reports the reason.
func TestRegistrationIsRetriedWhileRegistryIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.registry.maxClients = 0
		c := f.open()
		err := put(within(t, 50*time.Millisecond), c, "k")
		require.ErrorIs(t, err, ErrClientsFull)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, NotApplied, OutcomeOf(err))

		waiting := make(chan error, 1)
		go func() { waiting <- put(testCtx(t), c, "k") }()
		f.registry.mu.Lock()
		f.registry.maxClients = 1
		f.registry.mu.Unlock()
		require.NoError(t, <-waiting)
	})
}

// A rejected registration fails the writes that are waiting for it. The next write registers again.
func TestRejectedRegistrationFailsWaitingWrites(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.setScript(once(isRegister, func() action { return refuse(kvoncev1.Code_INVALID) }))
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

	f.setScript(func(*fakeNode, *kvoncev1.Request) action { return ignore })
	_, err := Open(within(t, 50*time.Millisecond), WithEndpoints(f.endpoints()...), WithDialOptions(dialer(f)), WithEagerRegistration())
	require.ErrorIs(t, err, context.DeadlineExceeded)
	f.setScript(func(*fakeNode, *kvoncev1.Request) action { return refuse(kvoncev1.Code_INVALID) })
	_, err = Open(testCtx(t), WithEndpoints(f.endpoints()...), WithDialOptions(dialer(f)), WithEagerRegistration())
	require.ErrorIs(t, err, ErrInvalid)
}

// Reads do not register the client.
func TestReadsDoNotRegister(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open()
	_, err := c.Get(testCtx(t), "k")
	require.ErrorIs(t, err, ErrNotFound)
	require.Empty(t, f.requests(isRegister))
	require.NoError(t, put(testCtx(t), c, "k"))
	_, err = c.Get(testCtx(t), "k")
	require.NoError(t, err)
}

// muteWrites is a script that never responds to writes. It applies them only if apply is set.
type muteWrites struct{ apply bool }

func (h muteWrites) script(_ *fakeNode, r *kvoncev1.Request) action {
	if isWrite(r) {
		return action{apply: h.apply, mute: true}
	}
	return serve
}

// An expired client learns the outcome of each request. A write that ran is reported as Applied,
// without its response. A write that did not run is resent under the next registration if its
// caller is still waiting (G4, G10).
func TestExpiredClientResendsOnlyWritesThatDidNotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var before atomic.Bool
		before.Store(true)
		f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
			if isWrite(r) && before.Load() {
				return action{apply: strings.HasPrefix(string(r.GetWrite().GetCommand().GetPut().GetKey()), "ran"), mute: true}
			}
			return serve
		})
		c := f.open()
		results := make(map[string]chan error)
		for _, key := range []string{"ran 1", "lost 1", "ran 2", "lost 2"} {
			result := make(chan error, 1)
			results[key] = result
			go func() { result <- put(testCtx(t), c, key) }()
		}
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 4 }, testTimeout, time.Millisecond)
		old := c.ClientID()
		before.Store(false)
		f.registry.expire()
		f.restart()
		for key, result := range results {
			err := <-result
			if strings.HasPrefix(key, "ran") {
				require.ErrorIs(t, err, ErrClientExpired)
				require.ErrorIs(t, err, ErrAnswerGone)
				require.Equal(t, Applied, OutcomeOf(err))
			} else {
				require.NoError(t, err)
			}
			require.NotNil(t, f.registry.view().keys[key])
		}
		require.Greater(t, c.ClientID(), old)
		for cmd, n := range f.registry.view().effects {
			require.Equal(t, 1, n, cmd)
		}
		salts := map[string]bool{}
		for _, s := range f.requests(func(r *kvoncev1.Request) bool { return string(r.GetWrite().GetCommand().GetPut().GetKey()) == "lost 1" }) {
			salts[fmt.Sprintf("%d %x", s.client, s.request.GetWrite().GetSalt())] = true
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
			f.setScript(muteWrites{apply: ran}.script)
			c := f.open()
			u := requireUnknown(t, putting(c, "k"))
			require.Eventually(t, func() bool {
				return len(f.requests(isWrite)) == 1 && ran == (f.registry.view().keys["k"] != nil)
			}, testTimeout, time.Millisecond, "the request must arrive before the client expires")
			f.setScript(nil)
			f.registry.expire()
			f.restart()
			_, err := u.Wait(testCtx(t))
			require.ErrorIs(t, err, ErrClientExpired)
			want := NotApplied
			if ran {
				want = Applied
			}
			require.Equal(t, want, OutcomeOf(err))
			require.NoError(t, put(testCtx(t), c, "next"))
			require.Equal(t, ran, f.registry.view().keys["k"] != nil)
			for _, s := range f.requests(isWrite) {
				if string(s.request.GetWrite().GetCommand().GetPut().GetKey()) == "k" {
					require.EqualValues(t, 1, s.client, "G10")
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
		f.registry.window = 6
		var before atomic.Bool
		before.Store(true)
		f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
			if isWrite(r) && before.Load() {
				return ignore
			}
			return serve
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
				return driverOf(c).State().Open == i+1 && (i >= 6 || len(f.requests(isWrite)) == i+1)
			}, testTimeout, time.Millisecond)
		}
		f.registry.expire()
		before.Store(false)
		f.restart()
		calls.Wait()
		require.Equal(t, "abcdefghi", string(f.registry.view().keys["log"]))
	})
}

// A write is moved to a new registration at most MaxReissues times.
func TestReissuesAfterRepeatedExpiryAreLimited(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
		if isWrite(r) {
			f.registry.expire()
		}
		return serve
	})
	err := put(testCtx(t), f.open(), "k")
	require.ErrorIs(t, err, ErrClientExpired)
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.Len(t, f.requests(isWrite), MaxReissues+1)
}

// The cluster does not treat an unknown client as a new one (G8). The outcome of writes that were
// already sent stays Unknown permanently, and only new calls use a new registration (G10).
func TestG10WritesOfUnknownClientAreNotResent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.setScript(muteWrites{}.script)
		c := f.open()
		sent := make(chan error, 1)
		go func() { sent <- put(testCtx(t), c, "k") }()
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 1 }, testTimeout, time.Millisecond)
		old := c.ClientID()
		f.setScript(nil)
		f.registry.wipe()
		f.restart()
		err := <-sent
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
		require.NoError(t, put(testCtx(t), c, "next"))
		require.NotEqual(t, old, c.ClientID())
		require.Nil(t, f.registry.view().keys["k"])
	})
}

// An idle client that has expired registers again on its next write, without returning an error.
func TestIdleClientRegistersAgainAfterExpiry(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open()
	require.NoError(t, put(testCtx(t), c, "a"))
	f.registry.expire()
	require.NoError(t, put(testCtx(t), c, "b"))
	require.EqualValues(t, 2, c.ClientID())
}

// If every endpoint belongs to another cluster, writes that were sent fail as Unknown, and no
// request goes to that cluster. The client stays bound to its own cluster, which may come back.
func TestClientNeverWritesToAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.setScript(muteWrites{}.script)
		c := f.open()
		sent := make(chan error, 1)
		go func() { sent <- put(testCtx(t), c, "k") }()
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 1 }, testTimeout, time.Millisecond)
		f.setScript(nil)
		own := f.registry.setIncarnation([]byte("fedcba9876543210"))
		f.restart()
		err := <-sent
		require.ErrorIs(t, err, ErrWrongCluster)
		require.Equal(t, Unknown, OutcomeOf(err))
		for range 3 {
			err = put(testCtx(t), c, "next")
			require.ErrorIs(t, err, ErrWrongCluster)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
		require.Empty(t, f.registry.view().keys)
		f.registry.setIncarnation(own)
		f.restart()
		require.NoError(t, put(testCtx(t), c, "next"))
		for _, s := range f.requests(isWrite)[1:] {
			require.NotEqual(t, "k", string(s.request.GetWrite().GetCommand().GetPut().GetKey()), "never to another cluster")
		}
	})
}

// If the only reachable node belongs to another cluster, the unreachable nodes may still come back.
// Calls wait for those nodes, and a call that times out reports ErrWrongCluster.
func TestClientDoesNotSwitchClustersDuringAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.nodes[2].wrong = true
		c := f.open()
		require.NoError(t, put(testCtx(t), c, "a"))
		id := c.ClientID()
		f.nodes[0].stop()
		f.nodes[1].stop()
		synctest.Wait() // wait until the client has noticed the outage
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := put(ctx, c, "b")
		require.ErrorIs(t, err, ErrWrongCluster)
		require.Equal(t, NotApplied, OutcomeOf(err))
		waiting := make(chan error, 1)
		go func() { waiting <- put(testCtx(t), c, "c") }()
		synctest.Wait()
		f.nodes[0].start()
		f.nodes[1].start()
		require.NoError(t, <-waiting)
		require.Equal(t, id, c.ClientID())
	})
}

// One endpoint that belongs to another cluster does not affect a client whose other endpoints are
// correct.
func TestClientToleratesOneEndpointOfAnotherCluster(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, 3)
	f.nodes[1].wrong = true
	c := f.open(WithEndpoints(f.nodes[2].addr, f.nodes[0].addr, f.nodes[1].addr))
	require.NoError(t, put(testCtx(t), c, "a"))
	id := c.ClientID()
	for range 3 {
		f.nodes[0].stop()
		f.nodes[0].start()
		require.NoError(t, put(testCtx(t), c, "b"))
	}
	require.Equal(t, id, c.ClientID())
}

// An ordered client's writes are applied in sequence order, even when attempts are refused and
// streams break.
func TestOrderedClientKeepsWriteOrderUnderFaults(t *testing.T) {
	f := newFakeCluster(t, 1)
	var n atomic.Int64
	f.setScript(writes(func() action {
		switch n.Add(1) % 17 {
		case 3:
			return refuse(kvoncev1.Code_BUSY)
		case 9:
			return disconnect
		case 14:
			return applyAndDisconnect
		}
		return serve
	}))
	c := f.open(WithOrdered(), WithQuickReconnects())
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
	require.Equal(t, want, string(f.registry.view().keys["log"]))
}

// queued returns a counter that increases with each write that the client accepts.
func queued(c *Client) uint64 {
	state := driverOf(c).State()
	return state.NextSequence + uint64(state.Unsent)
}
