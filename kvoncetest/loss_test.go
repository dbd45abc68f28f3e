package kvoncetest

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func requireReplay(t *testing.T, c *client.Client, want int64) client.IncrementResult {
	t.Helper()
	r, err := c.Increment(testContext(t), "n", 1)
	require.NoError(t, err)
	require.Equal(t, want, r.Value)
	require.True(t, r.Replayed)
	return r
}

func TestLostResponseIsReplayed(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			t.Parallel()
			cluster, ctx := Start(t, nodes), testContext(t)
			for i, endpoint := range cluster.Endpoints() { // Followers forward the write.
				own, err := client.Open(ctx, client.WithPinnedEndpoints(endpoint))
				require.NoError(t, err)
				cluster.LoseNextResponse()
				_, err = own.Get(ctx, "absent")
				require.ErrorIs(t, err, client.ErrNotFound)
				requireReplay(t, own, int64(i+1))
				require.NoError(t, own.Close(ctx))
			}
			require.Len(t, cluster.running(), nodes)
		})
	}
}

func TestNextLeaderReplaysAfterEachCrash(t *testing.T) {
	t.Parallel()
	cluster := Start(t, 3)
	c := cluster.Client()
	for i := range int64(3) {
		cluster.CrashLeaderBeforeNextResponse()
		r := requireReplay(t, c, i+1)
		require.Len(t, cluster.running(), 2)
		require.False(t, cluster.member(r.Node).down())
		next, err := c.Put(testContext(t), "k", nil)
		require.NoError(t, err)
		require.Greater(t, next.Term, r.Term)
		cluster.Restart()
	}
}

func TestCrashHitsTheLeaderAndNotTheForwardingNode(t *testing.T) {
	t.Parallel()
	cluster := Start(t, 3)
	leader, err := cluster.awaitLeader()
	require.NoError(t, err)
	follower := cluster.members[0]
	if follower == leader {
		follower = cluster.members[1]
	}
	term := leader.service().Welcome(nil).GetLeader().GetTerm()

	cluster.CrashLeaderBeforeNextResponse()
	crashed := make(chan bool, 1)
	go func() { // On a busy machine the follower may be the leader by now, and must then come back.
		awaitCrash(cluster)
		down := leader.down()
		cluster.Restart()
		crashed <- down
	}()
	r := requireReplay(t, cluster.Client(client.WithPinnedEndpoints(follower.client.address)), 1)
	require.True(t, <-crashed || r.Term != term)
}

func awaitCrash(c *Cluster) {
	_ = c.awaitAll(func(*member) error { // The callers assert the effects of the crash.
		if len(c.running()) == len(c.members) {
			return errors.New("no node has crashed")
		}
		return nil
	})
}

func incrementIntoOutage(t *testing.T, cluster *Cluster, c *client.Client) *client.UnknownError {
	ctx, cancel := context.WithCancel(testContext(t))
	go func() { awaitCrash(cluster); cancel() }()

	cluster.CrashLeaderBeforeNextResponse()
	_, err := c.Increment(ctx, "n", 1)
	unknown, ok := errors.AsType[*client.UnknownError](err)
	require.True(t, ok, "%v", err)
	return unknown
}

func TestOutageLeavesTheOutcomeUnknownUntilRestart(t *testing.T) {
	t.Parallel()
	cluster := Start(t, 1)
	unknown := incrementIntoOutage(t, cluster, cluster.Client())

	cluster.Restart()
	r, err := unknown.Wait(testContext(t))
	require.NoError(t, err)
	require.True(t, r.Replayed)
	require.EqualValues(t, 1, r.Ops[0].Number)
}

// Cleanup fails this test if any of these writes leaves its loss unused.
func TestEveryKindOfWriteLosesItsResponse(t *testing.T) {
	t.Parallel()
	cluster, ctx := Start(t, 1), testContext(t)
	c := cluster.Client()

	cluster.LoseNextResponse()
	_, err := c.Unregistered().Increment(ctx, "n", 1)
	require.Equal(t, client.Unknown, client.OutcomeOf(err))

	cluster.LoseNextResponse()
	_, err = c.IncrementWithMin(ctx, "n", -5, 0)
	require.Equal(t, client.NotApplied, client.OutcomeOf(err))

	cluster.LoseNextResponse()
	receipt, err := c.Consumer("billing").Process(ctx, client.Message{Key: "m"}, c.Txn().Then(client.OpIncrement("n", 1)))
	require.NoError(t, err)
	require.False(t, receipt.Duplicate)

	cluster.LoseNextResponse()
	_, err = c.TryLock(ctx, "deploy")
	require.NoError(t, err)

	cluster.LoseNextResponse()
	requireReplay(t, c, 3)
}

func TestRetryOfAnEarlierWriteDoesNotTakeTheLoss(t *testing.T) {
	t.Parallel()
	cluster := Start(t, 1)
	c := cluster.Client()
	earlier := incrementIntoOutage(t, cluster, c)

	cluster.LoseNextResponse()
	cluster.Restart()
	_, err := earlier.Wait(testContext(t))
	require.NoError(t, err)
	requireReplay(t, c, 2)
}
