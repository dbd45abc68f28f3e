package conformance

import (
	"time"

	"github.com/stretchr/testify/require"
)

// ackDelay is the time allowed for an adapter to send its batched acknowledgements.
const ackDelay = 2 * time.Second

// openGap creates a gap in the acknowledgements: it blocks the handlers of a few messages and lets
// later messages complete. It returns the blocked messages. The later messages use enough groups to
// reach every partition.
func openGap(s *scenario) []Message {
	unfinished := s.newBatch(3, 1)
	s.downstream.set(only(hold, unfinished...))
	s.publish(unfinished)
	s.waitForHeld(len(unfinished))
	s.waitForApplied(ids(s.publish(s.newBatch(30, 1))))
	return unfinished
}

// gracefulShutdown lets running handlers succeed after SIGTERM. The worker must record their
// results before it exits.
func gracefulShutdown(s *scenario) {
	worker := s.startWorker()
	held := s.publishAndHold()
	s.terminate(worker)
	s.downstream.set(always(accept))
	s.waitForCleanExit(worker)
	require.Subset(s.t, s.applied(), held)
	s.startWorker()
	s.requireBalance()
}

// drainTimeout lets the drain timeout cancel handlers after their side effects have happened. The
// result must be no worse than after a crash.
func drainTimeout(s *scenario) {
	s.config.DrainTimeout = 100 * time.Millisecond
	worker := s.startWorker()
	s.publishAndHold()
	s.terminate(worker)
	s.waitForCleanExit(worker)
	require.Equal(s.t, s.config.External, len(s.downstream.effectCounts()) > 0)
	require.Empty(s.t, s.applied())
	s.downstream.set(always(accept))
	s.startWorker()
	s.requireBalance()
}

// workerCrash kills a worker that has completed later messages while it is still handling earlier
// ones.
func workerCrash(s *scenario) {
	victim := s.startWorker()
	unfinished := openGap(s)
	time.Sleep(ackDelay) // Give a defective source time to commit past the gap.
	s.kill(victim)
	s.downstream.set(always(accept))
	successor := s.startWorker()
	s.requireBalance()
	for _, m := range unfinished {
		require.Positive(s.t, successor.mostFor(eventHandled, m), "%s was not taken over", m.key())
	}
}

// brokerDisconnect lets handlers finish while the worker is disconnected from the broker, so the
// worker cannot acknowledge or dead-letter their messages. The same worker must reconnect and
// continue.
func brokerDisconnect(s *scenario) {
	worker := s.startWorker()
	s.downstream.set(always(hold))
	rejected := newMessage("rejected", "rejected")
	s.publishPoison(rejected)
	batch := s.publish(s.newBatch(3, 1))
	s.waitForHeld(len(batch) + 1)
	s.waitFor("a connection to reset", func() bool {
		if s.proxy.Cut() > 0 {
			return true
		}
		s.proxy.Restore() // No connection was open, which happens when an HTTP client is between requests. Try again.
		return false
	})

	s.downstream.set(only(reject, rejected))
	s.waitForApplied(ids(batch))
	s.waitFor("the rejection", func() bool { return worker.mostFor(eventHandled, rejected) > 0 })
	s.publish(s.newBatch(concurrency, 2))
	time.Sleep(s.driver.RedeliveryTimeout + time.Second) // Wait until the broker takes its messages back.
	require.Contains(s.t, s.audit()[lost], rejected.id(), "the worker bypassed the proxy")
	s.proxy.Restore()
	s.requireBalance()
}

// rebalance adds two workers while the first worker has handlers running, and then removes two
// workers.
func rebalance(s *scenario) {
	first := s.startWorker()
	s.publishAndHold()
	second := join(s)
	join(s)
	s.waitForHeld(concurrency / 2)
	s.kill(second)
	s.terminate(first)
	s.downstream.set(always(accept))
	s.waitForCleanExit(first)
	s.requireBalance()
}

// join starts a worker and waits until the broker delivers messages to that worker. Meanwhile, it
// keeps publishing, because the other workers may have prefetched the whole queue.
func join(s *scenario) *process {
	worker := s.startWorker()
	s.waitFor("the new worker to receive a message", func() bool {
		s.publish(s.newBatch(1, 2))
		return worker.count(eventReceived) > 0
	})
	return worker
}
