package engine_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const backlog = 100

func startBacklog(t *testing.T, c *Client) *sync.WaitGroup {
	var calls sync.WaitGroup
	for range backlog {
		calls.Go(func() { assert.NoError(t, put(t.Context(), c, "k")) })
	}
	return &calls
}

func TestBacklogWaitsInTheClientDuringALongOutage(t *testing.T) {
	for _, code := range []kvoncev1.Code{kvoncev1.Code_NOT_READY, kvoncev1.Code_NOT_LEADER} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			c := f.open()
			require.NoError(t, put(testCtx(t), c, "k"))
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(code) })
			calls := startBacklog(t, c)
			attempts := func() int { return len(f.Requests(func(r *kvoncev1.Request) bool { return r.GetWrite() != nil })) }
			time.Sleep(2 * time.Second)
			before := attempts()
			assert.ErrorIs(t, put(within(t, 10*time.Second), c, "late"), ErrUnavailable)
			assert.Less(t, attempts()-before, 30, code)

			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Serve })
			recovered := time.Now()
			calls.Wait()
			require.Less(t, time.Since(recovered), 3*time.Second, code)
		})
	}
}

func TestBacklogFollowsANewLeaderWithinOnePause(t *testing.T) {
	for _, leader := range []string{"n1", "n2", "n3"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			c := f.open()
			require.NoError(t, put(testCtx(t), c, "k"))
			f.SetLeader("")
			calls := startBacklog(t, c)
			time.Sleep(10 * time.Second)
			writes := len(f.Requests(fake.IsWrite))
			require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) > writes }, time.Minute, 10*time.Millisecond)

			f.SetLeader(leader)
			elected := time.Now()
			calls.Wait()
			require.Less(t, time.Since(elected), 1500*time.Millisecond, leader)
		})
	}
}

func TestOldOutageDoesNotSlowTheNextFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open(WithTTL(time.Hour))
		require.NoError(t, put(testCtx(t), c, "k"))
		f.SetLeader("")
		require.ErrorIs(t, put(within(t, 50*time.Millisecond), c, "k"), ErrUnavailable)
		time.Sleep(10 * time.Second)

		start := time.Now()
		time.AfterFunc(100*time.Millisecond, func() { f.SetLeader("n1") })
		startBacklog(t, c).Wait()
		require.Less(t, time.Since(start), time.Second)
	})
}
