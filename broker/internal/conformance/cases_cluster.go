package conformance

import (
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// leaderKills kills two leaders while handlers commit. The first leader is frozen before it is
// killed, so it is certain to leave some requests without a response. The second leader may have
// replicated some of those requests.
func leaderKills(s *scenario) {
	worker := s.startWorker()
	for _, freeze := range []bool{true, false} {
		held := s.publishAndHold()
		leader := clustertest.WaitReady(s.t, s.nodes)
		if freeze {
			require.NoError(s.t, leader.Pause(s.ctx))
		}
		// The other messages stay in flight throughout the failover.
		handled := worker.count(eventHandled)
		s.downstream.set(func(id string) response {
			if slices.Contains(held, id) {
				return accept
			}
			return hold
		})
		if freeze {
			s.waitFor("a commit", func() bool { return worker.count(eventHandled) > handled })
		}
		_, err := leader.Kill(s.ctx)
		require.NoError(s.t, err)
		require.Less(s.t, len(s.applied()), len(s.ledger.healthy))

		s.downstream.set(always(accept))
		s.waitForApplied(ids(s.ledger.healthy))
		require.NoError(s.t, leader.Start(s.ctx))
	}
	s.requireBalance()
}

// fullInbox exhausts the record quota in the middle of a batch.
func fullInbox(s *scenario) {
	const free, ample = 5, 1_000_000
	setQuota := func(records uint64) {
		_, err := s.admin.SetSettings(s.ctx, map[string]uint64{"inbox_records": records})
		require.NoError(s.t, err)
	}
	stats, err := s.admin.Inbox().Stats(s.ctx)
	require.NoError(s.t, err)
	setQuota(stats.GetRecords() + free)
	defer setQuota(ample) // Restore the quota, so that a failure here does not affect later cases.

	worker := s.startWorker()
	waitForRejections(s, worker, s.publish(s.newBatch(concurrency+2, 2)))
	// A lease counts against the quota, so rejections can begin while the admitted handlers still run.
	s.waitFor("the messages that fit", func() bool { return len(s.applied()) >= free })
	require.Len(s.t, s.applied(), free)
	setQuota(ample)
	s.requireBalance()
}

// pauseAndResume pauses the consumer while handlers are running. No new side effect may start.
func pauseAndResume(s *scenario) {
	worker := s.startWorker()
	s.publishAndHold()
	_, err := s.admin.Inbox().Pause(s.ctx, s.name)
	require.NoError(s.t, err)
	s.downstream.set(always(accept))
	later := s.publish(s.newBatch(concurrency, 1))
	waitForRejections(s, worker, s.ledger.healthy)
	require.Zero(s.t, worker.mostFor(eventHandled, later...), "a handler started during the pause")
	_, err = s.admin.Inbox().Resume(s.ctx, s.name)
	require.NoError(s.t, err)
	s.requireBalance()
}

// waitForRejections waits until the cluster has rejected one message so often that the message
// would be dead-lettered if rejections counted as attempts. It also works for a paused consumer,
// which reports the same status as a full inbox.
func waitForRejections(s *scenario, worker *process, messages []Message) {
	s.waitFor("rejections beyond the attempt limit", func() bool {
		return worker.mostFor("inbox_full", messages...) > MaxAttempts
	})
}
