package raftguard

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// Changes that arrive while the callback is busy are coalesced, but a reported gain of leadership
// is always followed by a reported loss before the next gain.
func TestNotifyCoalescesLeadershipChanges(t *testing.T) {
	for name, c := range map[string]struct {
		first  bool
		during []bool
		want   []bool
	}{
		"lost":                              {true, []bool{false}, []bool{true, false}},
		"lost and gained":                   {true, []bool{false, true}, []bool{true, false, true}},
		"lost, gained, lost":                {true, []bool{false, true, false}, []bool{true, false}},
		"lost and gained twice":             {true, []bool{false, true, false, true}, []bool{true, false, true}},
		"gained again without a loss event": {true, []bool{true}, []bool{true, false, true}},
		"more than the buffer":              {true, append(make([]bool, 3*notifyBuffer), true), []bool{true, false, true}},
		"lost before the gain was reported": {false, []bool{true, false}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, gate := NewNotify(), make(chan struct{})
				var reported []bool
				ctx, cancel := context.WithCancel(context.Background())
				done := make(chan struct{})
				go func() {
					n.Run(ctx, func(leader bool) {
						reported = append(reported, leader)
						<-gate
					})
					close(done)
				}()
				n.Chan() <- c.first
				synctest.Wait() // the callback is blocked, or has nothing to report
				if !c.first {
					n.Chan() <- true
					n.Chan() <- false
					synctest.Wait()
				}
				for _, leader := range c.during {
					n.Chan() <- leader // must not block forever
				}
				synctest.Wait() // the channel is drained
				close(gate)
				synctest.Wait()
				cancel()
				<-done
				// Run may report that leadership was gained before it receives the loss.
				if !c.first && len(reported) > 0 {
					require.False(t, reported[len(reported)-1])
					return
				}
				require.Equal(t, c.want, reported)
			})
		})
	}
}

// Without the guard, Raft blocks on a leadership change until its notification channel is read.
func TestNotifyKeepsRaftFromBlocking(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		n := newNode("a", inmem("a")[0])
		n.config = testConfig("a", 50*time.Millisecond)
		unread, notify := make(chan bool), NewNotify()
		n.config.NotifyCh = unread
		gained := make(chan bool, 1)
		if guarded {
			n.config.NotifyCh = notify.Chan()
			ctx, cancel := context.WithCancel(context.Background())
			t.Cleanup(cancel)
			go notify.Run(ctx, func(leader bool) { gained <- leader })
		}
		n.bootstrap(t, voters("a"))
		r := n.start(t)
		require.Eventually(t, func() bool { return r.State() == raft.Leader }, testTimeout, pollInterval)
		if guarded {
			require.NoError(t, Await(within(t, testTimeout), r.Apply([]byte("x"), time.Second)))
			require.True(t, <-gained)
			return
		}
		err := Await(within(t, testTimeout), r.Apply([]byte("x"), 200*time.Millisecond))
		require.ErrorIs(t, err, raft.ErrEnqueueTimeout, "fault reproduced")
	})
}
