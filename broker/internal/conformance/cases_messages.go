package conformance

import (
	"bytes"
	"cmp"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// timerMargin is the extra time allowed for the effect of a timeout to become visible.
const timerMargin = 3 * time.Second

// duplicates republishes messages while the originals are being handled, and again after they have
// completed.
func duplicates(s *scenario) {
	first, second := s.startWorker(), s.startWorker()
	batch := s.newBatch(concurrency/2, 3)
	s.downstream.set(always(hold))
	s.publish(batch)
	s.waitForHeld(concurrency / 2)
	s.publish(batch)
	s.downstream.set(always(accept))
	s.waitForApplied(ids(batch))
	s.publish(batch)
	s.waitFor("the inbox to recognize every duplicate", func() bool {
		return first.count("duplicate")+second.count("duplicate") >= 2*len(batch)
	})
	s.requireBalance()
}

// hotKey makes every handler read and rewrite the same key. The blocked handlers have all read the
// same revision, so all but one lose the race. Losing must not cause a lost update or a dead
// letter.
func hotKey(s *scenario) {
	s.config.ReadFirst = true
	s.startWorker()
	s.publishAndHold()
	s.downstream.set(always(accept))
	s.requireBalance()
}

// poisonMessages puts each kind of unprocessable message ahead of healthy ones in the same group.
func poisonMessages(s *scenario) {
	worker := s.startWorker()
	original := s.publish(s.newBatch(1, 1))
	s.waitForApplied(ids(original))

	healthy := s.newBatch(concurrency, 2)
	keyless := newMessage("keyless", healthy[0].Group)
	delete(keyless.Headers, KeyHeader)
	longKey := newMessage(strings.Repeat("k", 8<<10), healthy[1].Group)
	conflict := newMessage(original[0].key(), healthy[2].Group)
	conflict.Body = []byte("a different payment")
	rejected := newMessage("rejected", healthy[3].Group)
	// This body is larger than the prefix that kvonce stores for a dead letter.
	rejected.Body = bytes.Repeat([]byte("0123456789"), 10<<10)
	failing := newMessage("failing", healthy[4].Group)
	panicking := newMessage("panicking", healthy[5].Group)
	failingTxn := newMessage("failing-txn", healthy[6].Group)

	responses := map[string]response{
		rejected.id(): reject, failing.id(): fail, panicking.id(): crash, failingTxn.id(): badTxn,
	}
	s.downstream.set(func(id string) response { return cmp.Or(responses[id], accept) })
	s.publishPoison(keyless, longKey, conflict, rejected, failing, panicking, failingTxn)
	s.publish(healthy)
	s.requireBalance()
	require.GreaterOrEqual(s.t, worker.mostFor(eventHandled, failing), MaxAttempts)
}

// slowHandler runs handlers for longer than both the lease and the broker's redelivery timeout. The
// worker has spare capacity, so it would receive any redelivery.
func slowHandler(s *scenario) {
	worker := s.startWorker()
	slow := openGap(s)
	period := max(s.driver.RedeliveryTimeout, lease) + timerMargin
	s.waitForSteady("a redelivery or a restarted handler", period, func() int {
		return worker.count(eventReceived) + s.downstream.callCount()
	})
	s.waitForHeld(len(slow))
	s.downstream.set(always(accept))
	s.requireBalance()
}
