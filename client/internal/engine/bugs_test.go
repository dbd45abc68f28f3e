package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These tests reproduce bugs reported in other systems; see jepsen/BUGS.md.

// A client acquired a lock but lost the response, so it did not know that it owned the lock
// (curator #3).
func TestBugR25ClientLearnsThatItOwnsTheLock(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.Registry.Set("lock", "free")
	f.SetScript(fake.Once(fake.IsWrite, fake.Always(fake.ApplyAndDisconnect)))
	c := f.open()
	r, err := c.CompareAndSwap(testCtx(t), Value("lock").Equals([]byte("free")), []byte("mine"))
	require.NoError(t, err, "the retry must report that this client acquired the lock")
	require.True(t, r.Replayed)
	other := f.open()
	_, err = other.CompareAndSwap(testCtx(t), Value("lock").Equals([]byte("free")), []byte("theirs"))
	require.ErrorIs(t, err, ErrCompareFailed)
	require.Equal(t, "mine", string(f.Registry.View().Keys["lock"]))
}

// A retried create failed with "already exists", although its own first attempt had created the
// object (kubernetes #112152).
func TestBugR27RepeatedCreateSucceeds(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.SetScript(fake.Once(fake.IsWrite, fake.Always(fake.ApplyAndDisconnect)))
	c := f.open()
	r, err := c.CompareAndSwap(testCtx(t), Absent("k"), []byte("v"))
	require.NoError(t, err)
	require.True(t, r.Replayed)
	_, err = c.CompareAndSwap(testCtx(t), Absent("k"), []byte("v"))
	require.ErrorIs(t, err, ErrCompareFailed, "a second create is a new request, not a retry")
}

// A lost connection was reported as success (MongoDB 2.4.3, found by Jepsen).
func TestBugR24LostResponseIsNotReportedAsSuccess(t *testing.T) {
	for name, a := range map[string]fake.Action{"it ran": fake.ApplyAndDisconnect, "it didn't run": fake.Disconnect, "applied, response lost on an open stream": fake.LoseResponse, "silence": fake.Ignore} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 3)
				f.SetScript(fake.Writes(fake.Always(a)))
				c := f.open()
				for _, key := range []string{"a", "b", "c", "d", "e"} {
					err := errOf(c.Increment(within(t, 100*time.Millisecond), key, 1))
					require.Error(t, err)
					sent := f.Requests(func(r *kvoncev1.Request) bool {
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
		f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
		c := f.open()
		failed := make(chan error, 2)
		for _, key := range []string{"a", "b"} {
			go func() { failed <- errOf(c.Increment(testCtx(t), key, 1)) }()
		}
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 2 }, testTimeout, time.Millisecond)
		old := c.ClientID()
		f.SetScript(nil)
		f.Registry.Wipe() // The cluster can no longer report the outcomes of the writes.
		f.Restart()
		for range 2 {
			require.Equal(t, Unknown, OutcomeOf(<-failed))
		}
		require.NoError(t, put(testCtx(t), c, "next"))
		require.NotEqual(t, old, c.ClientID())
		for _, s := range f.Requests(isIncrement) {
			require.Equal(t, old, s.Client)
		}
		require.Equal(t, "1", string(f.Registry.View().Keys["a"]))
		require.Equal(t, "1", string(f.Registry.View().Keys["b"]))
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
	f.SetScript(fake.Writes(fake.Always(fake.Action{Apply: true, Until: late})))
	u := requireUnknown(t, putting(c, "late"))
	close(late)
	_, err := u.Wait(testCtx(t))
	require.NoError(t, err)
	require.NoError(t, put(testCtx(t), c, "k"))
	require.Equal(t, id, c.ClientID())
	require.Empty(t, f.Registry.View().Closes)
}

// Clients looped or hung after the servers lost their state (kazoo #42, hazelcast #17436, #21739).
func TestBugC10ClientFailsPromptlyAfterClusterLosesState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
		c := f.open()
		failed := make(chan error, 1)
		go func() { failed <- errOf(c.Increment(testCtx(t), "n", 1)) }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		f.SetScript(nil)
		f.Registry.Wipe()
		began := time.Now()
		f.Restart()
		err := <-failed
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
		require.Less(t, time.Since(began), 5*time.Second)
		attempts := len(f.Requests(isIncrement))
		require.NoError(t, put(testCtx(t), c, "next"))
		require.Len(t, f.Requests(isIncrement), attempts, "the increment must not be resent")
	})
}
