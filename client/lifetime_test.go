package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Timers do not advance while the machine is suspended, so the deadline can pass long before its
// timer fires.
func TestLifetimeIsCancelledPromptlyAfterSystemSuspend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		l := newLifetime(&identity{ttlMs: uint64(ttl.Milliseconds()), confirmed: time.Now()}, "")
		done := l.Done()
		<-time.After(2 * time.Second)
		l.extend(time.Now())
		<-time.After(2 * time.Second)
		woke := time.Now()
		l.mu.Lock()
		l.deadline = woke
		l.mu.Unlock()
		<-done
		require.Less(t, time.Since(woke), ttl/20)
	})
}

func TestLockContextDetectsExpiryAfterProcessPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		joined := &kvoncev1.CommandResult{Succeeded: true, Ops: []*kvoncev1.OpResult{{Number: 1}}}
		granted := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: 1,
			Result: &kvoncev1.Response_Command{Command: joined}}
		f.setScript(writes(always(action{response: granted})))
		l, err := f.open().Lock(testCtx(t), "job")
		require.NoError(t, err)
		f.stop()
		<-time.After(time.Second)
		ownerOf(l).MarkOwner().StopTimer()
		<-time.After(time.Until(l.ValidUntil()))
		require.Error(t, l.Context().Err())
	})
}
