package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These tests reproduce bugs reported in other systems; see jepsen/BUGS.md.

// A client acquired a lock but lost the response, so it did not know that it owned the lock
// (curator #3).
func TestBugR25ClientLearnsThatItOwnsTheLock(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.registry.set("lock", "free")
	f.setScript(once(isWrite, always(applyAndDisconnect)))
	c := f.open()
	r, err := c.CompareAndSwap(testCtx(t), Value("lock").Equals([]byte("free")), []byte("mine"))
	require.NoError(t, err, "the retry must report that this client acquired the lock")
	require.True(t, r.Replayed)
	other := f.open()
	_, err = other.CompareAndSwap(testCtx(t), Value("lock").Equals([]byte("free")), []byte("theirs"))
	require.ErrorIs(t, err, ErrCompareFailed)
	require.Equal(t, "mine", string(f.registry.view().keys["lock"]))
}

// A retried create failed with "already exists", although its own first attempt had created the
// object (kubernetes #112152).
func TestBugR27RepeatedCreateSucceeds(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.setScript(once(isWrite, always(applyAndDisconnect)))
	c := f.open()
	r, err := c.CompareAndSwap(testCtx(t), Absent("k"), []byte("v"))
	require.NoError(t, err)
	require.True(t, r.Replayed)
	_, err = c.CompareAndSwap(testCtx(t), Absent("k"), []byte("v"))
	require.ErrorIs(t, err, ErrCompareFailed, "a second create is a new request, not a retry")
}

// A lost connection was reported as success (MongoDB 2.4.3, found by Jepsen).
func TestBugR24LostResponseIsNotReportedAsSuccess(t *testing.T) {
	for name, a := range map[string]action{"it ran": applyAndDisconnect, "it didn't run": disconnect, "applied, response lost on an open stream": loseResponse, "silence": ignore} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 3)
				f.setScript(writes(always(a)))
				c := f.open()
				for _, key := range []string{"a", "b", "c", "d", "e"} {
					err := errOf(c.Increment(within(t, 100*time.Millisecond), key, 1))
					require.Error(t, err)
					sent := f.requests(func(r *kvoncev1.Request) bool {
						return string(r.GetWrite().GetCommand().GetIncrement().GetKey()) == key
					})
					if OutcomeOf(err) == NotApplied { // There was no connection, so the write was never sent.
						require.NotEqual(t, "a", key)
						require.Empty(t, sent)
						continue
					}
					require.Equal(t, Unknown, OutcomeOf(err), "%s: %v", key, err)
				}
			})
		})
	}
}

// After an error, a producer switched to a new identity and used it to resend the failed batch and
// other in-flight batches (redpanda #3039, librdkafka #4953). A write with an unknown outcome must
// never be resent under another identity.
func TestBugR3R4UnresolvedWriteIsNotResentUnderNewIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.setScript(writes(always(loseResponse)))
		c := f.open()
		failed := make(chan error, 2)
		for _, key := range []string{"a", "b"} {
			go func() { failed <- errOf(c.Increment(testCtx(t), key, 1)) }()
		}
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 2 }, testTimeout, time.Millisecond)
		old := c.ClientID()
		f.setScript(nil)
		f.registry.wipe() // The cluster can no longer report the outcomes of the writes.
		f.restart()
		for range 2 {
			require.Equal(t, Unknown, OutcomeOf(<-failed))
		}
		require.NoError(t, put(testCtx(t), c, "next"))
		require.NotEqual(t, old, c.ClientID())
		for _, s := range f.requests(isIncrement) {
			require.Equal(t, old, s.client)
		}
		require.Equal(t, "1", string(f.registry.view().keys["a"]))
		require.Equal(t, "1", string(f.registry.view().keys["b"]))
	})
}

func isIncrement(r *kvoncev1.Request) bool { return r.GetWrite().GetCommand().GetIncrement() != nil }

// A single request timeout made a client close its session (go-zookeeper #133).
func TestBugC9RequestTimeoutDoesNotCloseTheSession(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open()
	require.NoError(t, put(testCtx(t), c, "k"))
	id := c.ClientID()
	late := make(chan struct{})
	f.setScript(writes(always(action{apply: true, until: late})))
	u := requireUnknown(t, putting(c, "late"))
	close(late)
	_, err := u.Wait(testCtx(t))
	require.NoError(t, err)
	require.NoError(t, put(testCtx(t), c, "k"))
	require.Equal(t, id, c.ClientID())
	require.Empty(t, f.registry.view().closes)
}

// Clients looped or hung after the servers lost their state (kazoo #42, hazelcast #17436, #21739).
func TestBugC10ClientFailsPromptlyAfterClusterLosesState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.setScript(writes(always(loseResponse)))
		c := f.open()
		failed := make(chan error, 1)
		go func() { failed <- errOf(c.Increment(testCtx(t), "n", 1)) }()
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 1 }, testTimeout, time.Millisecond)
		f.setScript(nil)
		f.registry.wipe()
		began := time.Now()
		f.restart()
		err := <-failed
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
		require.Less(t, time.Since(began), 5*time.Second)
		attempts := len(f.requests(isIncrement))
		require.NoError(t, put(testCtx(t), c, "next"))
		require.Len(t, f.requests(isIncrement), attempts, "the increment must not be resent")
	})
}
