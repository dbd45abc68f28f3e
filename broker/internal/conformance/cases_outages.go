package conformance

import (
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// breakerOutage fails every message for longer than the attempt limit allows. Only the breaker
// keeps them from being dead-lettered, and it must not protect a lone failure afterwards.
func breakerOutage(s *scenario) {
	const enoughToOpen = 6
	s.config.Breaker = true
	worker := s.startWorker()
	// The messages fail together, so that none uses up its attempts before the others arrive.
	s.downstream.set(always(stall))
	batch := s.publish(s.newBatch(enoughToOpen, 1))
	s.waitForHeld(enoughToOpen)
	s.downstream.set(always(fail))
	waitForRetries(s, worker, batch)
	s.publish(s.newBatch(concurrency, 2))
	require.Empty(s.t, s.applied())
	require.Contains(s.t, worker.log.String(), "every message is failing")

	poison := newMessage("poison", "poison")
	s.downstream.set(only(fail, poison))
	s.waitForApplied(ids(s.ledger.healthy))
	s.publishPoison(poison)
	s.requireBalance()
}

// retryLaterOutage has no breaker. Its handlers return RetryLater, or with WithExternal, time out
// after their side effect. The retries must not use up the broker's delivery limit either.
func retryLaterOutage(s *scenario) {
	worker := s.startWorker()
	batch := s.newBatch(concurrency+2, 2)
	timedOut := ids(batch[:2])
	s.downstream.set(func(id string) response {
		if s.config.External && slices.Contains(timedOut, id) {
			return timeOut
		}
		return retryLater
	})
	s.publish(batch)
	waitForRetries(s, worker, batch[:concurrency]) // no earlier message blocks these
	s.waitForSteady("a redelivery", s.driver.RedeliveryTimeout+timerMargin, func() int {
		return worker.count(eventReceived)
	})
	require.Empty(s.t, s.applied())
	s.downstream.set(always(accept))
	s.requireBalance()
}

// waitForRetries waits until each message has been attempted more often than the limit.
func waitForRetries(s *scenario, worker *process, messages []Message) {
	s.waitFor("retries beyond the attempt limit", func() bool {
		require.Zero(s.t, worker.count(eventDeadLettered), "a message was dead-lettered")
		return !slices.ContainsFunc(messages, func(m Message) bool { return worker.mostFor(eventHandled, m) <= MaxAttempts })
	})
}

// stuckMessage has an operator reject a message that may have been sent and therefore has no attempt
// limit. It blocks only the messages behind it, and those only until the verdict.
func stuckMessage(s *scenario) {
	s.config.Lease = shortLease
	worker := s.startWorker()
	behind := s.newBatch(1, 5)
	stuck := newMessage("stuck", behind[0].Group)
	for _, m := range append([]Message{stuck}, behind...) {
		m.Headers[OrderHeader] = m.Group
	}
	s.downstream.set(only(failUnknown, stuck))
	s.publishPoison(stuck)
	waitForRetries(s, worker, []Message{stuck})
	s.publish(behind)
	others := ids(s.publish(s.newBatch(2*concurrency, 1)))
	s.waitForApplied(others)
	// An unordered broker can take back only the stuck message if the worker stalls.
	if applied := s.applied(); s.driver.Ordered || worker.mostFor(eventSettled, stuck) == 0 {
		require.ElementsMatch(s.t, others, applied)
	}

	// The stuck message alternates between two states, so one lookup can miss it.
	s.waitFor("the runbook to find the message", func() bool {
		return containsLine(s.runbook("find-stuck", stuck.key()), stuck.key())
	})
	s.runbook("stop-message", stuck.key())
	s.runbook("reject-message", stuck.key())
	s.requireBalance()
	require.Equal(s.t, client.MessageDead, s.record(stuck).State)
}
