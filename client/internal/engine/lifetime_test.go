package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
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
