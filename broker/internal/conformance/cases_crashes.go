package conformance

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// crashBudget is how many crashes one message may cause.
const crashBudget = 10

// newBacklog returns n messages. It has enough groups to keep every handler busy.
func (s *scenario) newBacklog(n int) []Message {
	const groups = 4 * concurrency
	return slices.Concat(s.newBatch(groups, n/groups), s.newBatch(n%groups, 1))
}

// crashLoop puts a message that kills its worker into a backlog, and restarts the worker as a
// supervisor would. Only that message may be set aside.
func crashLoop(s *scenario) {
	s.config.MaxCrashes, s.config.Lease = size.maxCrashes, shortLease
	healthy := s.newBacklog(size.backlog - 1)
	before, after := healthy[:len(healthy)/10], healthy[len(healthy)/10:]
	culprit := newMessage("culprit", after[0].Group)
	s.downstream.set(only(die, culprit))
	s.ledger.poison = []Message{culprit}
	if s.config.External {
		s.ledger.maybeSent = []string{culprit.key()}
	}
	s.publish(slices.Concat(before, s.ledger.poison, after))

	crashes := restartUntilDeadLettered(s, culprit)
	s.requireBalance()
	s.t.Logf("%d messages were applied, with %d crashes", len(s.ledger.applied), crashes)
	require.Regexp(s.t, `alone.* key=culprit `, s.workers[crashes-1].log.String(), "the log before the last crash")
	require.Regexp(s.t, `ERROR .*crashes its worker.* key=culprit `, s.workers[crashes].log.String())
	if s.cluster != nil {
		want := map[mode]client.MessageState{transactional: client.MessageDead, external: client.MessageUncertain}
		require.Equal(s.t, want[s.mode], s.record(culprit).State)
		require.Contains(s.t, s.runbook("find-crash", culprit.key()), culprit.key())
	}
}

func restartUntilDeadLettered(s *scenario, culprit Message) (crashes int) {
	for {
		worker := s.startWorker()
		s.waitFor("a crash or a dead letter", func() bool {
			return worker.exited.Load() || worker.mostFor(eventDeadLettered, culprit) > 0
		})
		if !worker.exited.Load() {
			require.Positive(s.t, crashes, "the message was set aside before it ran")
			return crashes
		}
		require.Positive(s.t, worker.count(eventDying), "the worker exited for another reason")
		crashes++
		require.LessOrEqual(s.t, crashes, crashBudget)
	}
}

// randomKills kills one worker after another during a healthy backlog. Neither crash isolation nor
// the broker's delivery limit may dead-letter a message.
func randomKills(s *scenario) {
	s.config.Lease = shortLease
	s.publish(s.newBacklog(size.backlog))
	for range size.kills {
		// Later calls are held, so that the backlog outlasts the kills even on a fast machine.
		calls := 1 + rand.N(size.backlog/(size.kills+1))
		reached := s.downstream.acceptOnly(calls)
		worker := s.launchWorker()
		s.waitForSignal("the worker to make progress", reached)
		time.Sleep(rand.N(10 * time.Millisecond)) // land anywhere between a handler and its acknowledgement
		s.kill(worker)
	}
	require.Less(s.t, len(s.applied()), size.backlog)
	s.downstream.set(always(accept))
	s.startWorker()
	s.requireBalance()
}
