package raftguard

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

var errDead = errors.New("no answer")

func reachable(context.Context, raft.Server) error   { return nil }
func unreachable(context.Context, raft.Server) error { return errDead }

// Reproduces hashicorp/raft #696: a leader attempts two transfers to a dead node and then loses
// leadership. When it becomes the leader again, it rejects all writes. The guard prevents the
// second transfer. If Raft is already stuck, the watchdog detects the problem without writing to
// the log.
func TestTransferToDeadNodeDoesNotBlockWrites(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		if guarded {
			r, transfer := leaderAfterTransfers(t, guarded)
			require.NoError(t, Await(within(t, testTimeout), r.Barrier(time.Second)))
			before := r.LastIndex()
			require.False(t, transfer.stuck(t.Context()))
			require.Equal(t, before, r.LastIndex(), "the probe writes nothing to the log")
			return
		}
		for range 12 { // the fault is a race that occurs in about 4 of 5 runs
			r, transfer := leaderAfterTransfers(t, guarded)
			if err := Await(within(t, testTimeout), r.Apply([]byte("x"), time.Second)); err != nil {
				require.ErrorIs(t, err, raft.ErrLeadershipTransferInProgress)
				require.Eventually(t, func() bool { return transfer.stuck(t.Context()) }, testTimeout, pollInterval)
				return
			}
		}
		require.Fail(t, "the fault was not reproduced")
	})
}

// leaderAfterTransfers returns a leader that attempted two transfers to a dead node, was deposed,
// and was elected again.
func leaderAfterTransfers(t *testing.T, guarded bool) (*raft.Raft, *Transfer) {
	t.Helper()
	r, b := leaderWithDeadPeer(t)
	transfer := NewTransfer(r, reachable, func(error) {}) // simulates a target that dies after the probe
	tryTransfer := func() error { return Await(within(t, testTimeout), r.LeadershipTransferToServer("d", "d")) }
	if guarded {
		tryTransfer = func() error { return transfer.To(within(t, testTimeout), "d", "d") }
	}
	require.ErrorContains(t, tryTransfer(), "timeout")
	require.Error(t, tryTransfer())
	depose(t, r, b)
	require.NoError(t, b.TimeoutNow("a", "a", &raft.TimeoutNowRequest{RPCHeader: header("b")}, &raft.TimeoutNowResponse{}))
	require.Eventually(t, func() bool { return r.State() == raft.Leader }, testTimeout, pollInterval)
	return r, transfer
}

// deadTimers is how long a transfer to a dead node takes. No Raft timeout can exceed this value, so
// the value must be generous. Otherwise a stall of the test machine could make the leader lose its
// lease and report the transfer as successful.
const deadTimers = 2 * time.Second

// leaderWithDeadPeer starts node "a" as the leader of "a", "b" and "d". Node "d" is missing an
// entry and never responds.
func leaderWithDeadPeer(t *testing.T) (*raft.Raft, *peer) {
	t.Helper()
	_, inner := raft.NewInmemTransportWithTimeout("a", time.Minute)
	trs := inmem("b", "d")
	for _, tr := range trs {
		inner.Connect(tr.LocalAddr(), tr)
		tr.Connect("a", inner)
	}
	b, d := newPeer(t, "b", trs[0]), newPeer(t, "d", trs[1])
	d.set(neverRespond)
	n := newNode("a", inner)
	n.config = testConfig("a", deadTimers)
	n.config.HeartbeatTimeout, n.config.ElectionTimeout = longTimers, longTimers
	n.bootstrap(t, voters("a", "b", "d"))
	r := n.start(t)
	elect(t, r, b, "a", "a")
	require.NoError(t, r.ReloadConfig(raft.ReloadableConfig{TrailingLogs: 10240, SnapshotInterval: longTimers,
		SnapshotThreshold: 8192, HeartbeatTimeout: deadTimers, ElectionTimeout: deadTimers}))
	require.NoError(t, Await(within(t, testTimeout), r.Apply([]byte("x"), time.Second)))
	return r, b
}

// depose makes node "a" step down by sending it a heartbeat with a newer term.
func depose(t *testing.T, r *raft.Raft, b *peer) {
	t.Helper()
	req := &raft.AppendEntriesRequest{RPCHeader: header("b"), Term: r.CurrentTerm() + 1}
	require.NoError(t, b.AppendEntries("a", "a", req, &raft.AppendEntriesResponse{}))
	require.Eventually(t, func() bool { return r.State() != raft.Leader }, testTimeout, pollInterval)
}

// resolvedFuture is a future that has already resolved with err.
type resolvedFuture struct{ err error }

func (a resolvedFuture) Error() error { return a.err }
func (resolvedFuture) Index() uint64  { return 0 }

// raftStub counts transfers and watchdog probes, and returns the results that the test sets.
type raftStub struct {
	mu        sync.Mutex
	state     raft.RaftState
	transfers int
	probes    int
	transfer  raft.Future
	probeErr  error
}

func (r *raftStub) LeadershipTransferToServer(raft.ServerID, raft.ServerAddress) raft.Future {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.transfers++
	return r.transfer
}

func (r *raftStub) DemoteVoter(raft.ServerID, uint64, time.Duration) raft.IndexFuture {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.probes++
	return resolvedFuture{r.probeErr}
}

func (r *raftStub) State() raft.RaftState { return r.state }

func TestFailedTransferStartsCooldown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &raftStub{transfer: resolvedFuture{errors.New("leadership transfer timeout")}}
		transfer := NewTransfer(r, reachable, nil)
		ctx := context.Background()
		err := transfer.To(ctx, "b", "b")
		require.ErrorContains(t, err, "timeout")
		require.ErrorIs(t, err, ErrTransferOpen, "b may have received TimeoutNow")
		<-time.After(5 * time.Second)
		var rest *transferRestError
		require.ErrorAs(t, transfer.To(ctx, "c", "c"), &rest)
		require.Equal(t, 10*time.Second, rest.Remaining)
		require.Equal(t, 1, r.transfers, "Raft was not called again")
		<-time.After(rest.Remaining)
		r.transfer = resolvedFuture{}
		require.NoError(t, transfer.To(ctx, "c", "c"))
		require.NoError(t, transfer.To(ctx, "c", "c"), "no cooldown after a successful transfer")
		r.transfer = resolvedFuture{raft.ErrNotLeader}
		require.ErrorIs(t, transfer.To(ctx, "c", "c"), raft.ErrNotLeader)
		err = transfer.To(ctx, "c", "c")
		require.ErrorIs(t, err, raft.ErrNotLeader, "no cooldown after a transfer attempted on a follower")
		require.NotErrorIs(t, err, ErrTransferOpen)
	})
}

func TestTransferProbesTargetFirst(t *testing.T) {
	r := &raftStub{transfer: resolvedFuture{}}
	transfer := NewTransfer(r, unreachable, nil)
	require.ErrorIs(t, transfer.To(context.Background(), "d", "d"), errDead)
	require.ErrorIs(t, transfer.To(context.Background(), "d", "d"), errDead, "a probe that fails isn't a failed transfer")
	require.Zero(t, r.transfers)
}

func TestConcurrentTransferIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pending := make(promise)
		r := &raftStub{transfer: pending}
		transfer := NewTransfer(r, reachable, nil)
		first := make(chan error, 1)
		go func() { first <- transfer.To(context.Background(), "b", "b") }()
		synctest.Wait()
		require.ErrorIs(t, transfer.To(context.Background(), "c", "c"), errTransferRunning)
		pending <- nil
		require.NoError(t, <-first)

		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		require.ErrorIs(t, transfer.To(ctx, "b", "b"), ErrAbandoned)
		var rest *transferRestError
		require.ErrorAs(t, transfer.To(context.Background(), "b", "b"), &rest, "an abandoned transfer may still be running")
		pending <- nil
	})
}

func TestWatchdogDetectsStuckTransfer(t *testing.T) {
	refused := raft.ErrLeadershipTransferInProgress
	for name, c := range map[string]struct {
		state        raft.RaftState
		probeResults []error
		fatal        bool
	}{
		"stuck":                     {raft.Leader, []error{refused, refused, refused, refused, refused}, true},
		"not long enough":           {raft.Leader, []error{refused, refused, refused, refused}, false},
		"not in a row":              {raft.Leader, []error{refused, refused, errDead, refused, refused, refused, refused}, false},
		"healthy":                   {raft.Leader, []error{errDead, errDead, errDead, errDead, errDead, errDead}, false},
		"a follower does not probe": {raft.Follower, []error{refused, refused, refused, refused, refused}, false},
		"reported only once":        {raft.Leader, []error{refused, refused, refused, refused, refused, refused, refused}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &raftStub{state: c.state}
				var reasons []error
				transfer := NewTransfer(r, reachable, func(err error) { reasons = append(reasons, err) })
				ctx, cancel := context.WithCancel(context.Background())
				done := make(chan struct{})
				go func() { transfer.Run(ctx); close(done) }()
				<-time.After(stuckProbeInterval / 2)
				for _, result := range c.probeResults {
					r.mu.Lock()
					r.probeErr = result
					r.mu.Unlock()
					<-time.After(stuckProbeInterval)
				}
				cancel()
				<-done
				if !c.fatal {
					require.Empty(t, reasons)
					return
				}
				require.Equal(t, []error{&StuckTransferError{}}, reasons)
			})
		})
	}
}

// Raft is expected to reject changes while a transfer is running.
func TestWatchdogIgnoresRunningTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pending := make(promise)
		r := &raftStub{state: raft.Leader, transfer: pending, probeErr: raft.ErrLeadershipTransferInProgress}
		transfer := NewTransfer(r, reachable, func(err error) { t.Errorf("fatal: %v", err) })
		ctx, cancel := context.WithCancel(context.Background())
		running := make(chan struct{})
		go func() { transfer.Run(ctx); close(running) }()
		ended := make(chan error, 1)
		go func() { ended <- transfer.To(context.Background(), "b", "b") }()
		<-time.After(10 * stuckProbeInterval)
		require.Zero(t, r.probes)
		pending <- nil
		require.NoError(t, <-ended)
		cancel()
		<-running
	})
}
