package conformance

import (
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client"
)

// replay recovers from a bug that dead-lettered many messages, with one retry and one replay.
func replay(s *scenario) {
	repairable := s.newBatch(4, 3)
	broken := newMessage("broken", "broken")
	s.ledger.poison = []Message{broken}
	deadLetterAll(s, append([]Message{broken}, repairable...))
	s.downstream.set(only(fail, broken))
	if s.cluster != nil { // Other stores may have no separate step that readmits a message.
		worker, report := s.replay()
		require.Zero(s.t, worker.count(eventHandled), "the replay readmitted a message")
		require.GreaterOrEqual(s.t, report.Skipped[client.SkipRejected], len(repairable)+1)
	}

	foreign, unlabeled := newMessage("foreign", "foreign"), newMessage("unlabeled", "unlabeled")
	foreign.Headers[adapter.ConsumerHeader], foreign.Headers[adapter.ReasonHeader] = "another-consumer", "rejected"
	// Only its code shows that this letter's key had a record, which is gone.
	forgotten := newMessage("forgotten", "forgotten")
	forgotten.Headers[adapter.ConsumerHeader], forgotten.Headers[adapter.ReasonHeader] = s.name, "The key is taken."
	forgotten.Headers[adapter.CodeHeader] = "CONFLICT"
	s.ledger.strays = []Message{foreign, unlabeled, forgotten}
	require.NoError(s.t, s.queue.PublishDeadLetters(s.ctx, s.ledger.strays))
	require.NoError(s.t, s.store.Readmit(s.ctx, s.name))

	worker, first := s.replay()
	applied := s.applied()
	require.ElementsMatch(s.t, ids(repairable), applied)
	require.GreaterOrEqual(s.t, first.Applied+first.Duplicates, len(repairable))
	// A stalled worker can dead-letter a message twice, so the number of failed copies may vary.
	skipped := map[client.SkipReason]int{
		client.SkipOtherConsumer: 1, client.SkipUnlabeled: 1, client.SkipTooOld: 1,
		client.SkipFailed: max(1, first.Skipped[client.SkipFailed]),
	}
	require.Equal(s.t, skipped, first.Skipped)
	require.Zero(s.t, worker.mostFor(eventHandled, s.ledger.strays...))

	worker, second := s.replay()
	require.Zero(s.t, second.Applied+second.Duplicates+worker.mostFor(eventHandled, repairable...))
	require.Subset(s.t, second.Skipped, map[client.SkipReason]int{client.SkipOtherConsumer: 1, client.SkipUnlabeled: 1})
	require.Equal(s.t, applied, s.applied())
	require.Zero(s.t, s.backlog(), "the replay republished a message")

	if s.driver.KeepsReplayed {
		s.ledger.replayed = repairable
	}
	s.requireBalance()
}

// deadLetterAll makes a worker reject half of the messages and exhaust the attempts of the others.
// It does not audit the ledger, which would take the dead letters out of their queue.
func deadLetterAll(s *scenario, messages []Message) {
	exhausted := ids(messages[len(messages)/2:])
	s.downstream.set(func(id string) response {
		if slices.Contains(exhausted, id) {
			return fail
		}
		return reject
	})
	s.publish(messages)
	worker := s.startWorker()
	s.waitFor("the dead letters", func() bool {
		return !slices.ContainsFunc(messages, func(m Message) bool { return worker.mostFor(eventDeadLettered, m) == 0 })
	})
	s.drain()
}
