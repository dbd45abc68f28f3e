package consume

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// A failed message is blamed when an attempt that started later succeeds, because the dependency was
// up then. The other failures are unexplained. The breaker is open while those are the majority, so
// messages that fail among successes cannot open it, however many they are, and a few of them cannot
// keep it closed during an outage. A message's blame is ignored while its failures look transient
// (see [odds]).

const (
	// breakerThreshold is how many messages must have unexplained failures to open the breaker.
	breakerThreshold = 5
	// lastingOutage is when an outage ends the blame of its messages. Its failed probes distort the
	// odds, so a single success would otherwise make that blame count again. A shorter one may be a
	// wrong guess.
	lastingOutage = 15 * time.Second
	// veteranFailures is how many counted failures of earlier deliveries make a message a veteran.
	// An outage leaves fewer than breakerThreshold veterans, so any further ones are blamed.
	veteranFailures = 3
	// handoverAfter is how long the failing messages must have been gone before the breaker assumes
	// that another worker has them. A broker returns them to the same worker sooner.
	handoverAfter = 30 * time.Second
)

// breaker detects an outage of the handler's dependency. While it is open, failures do not count,
// and only probes are attempted.
type breaker struct {
	maxOpen time.Duration // 0 disables the breaker
	log     *logthrottle.Logger
	probing sync.WaitGroup

	outage   atomic.Pointer[outage] // nil while the breaker is closed
	attempts atomic.Uint64          // numbers the attempts in the order in which they start
	failing  atomic.Bool            // whether a success needs the mutex; healthy traffic avoids it

	mu sync.Mutex
	// unexplained is indexed by message key. It includes messages that have left the worker, because
	// an outage can make each one uncertain at its first failure.
	unexplained map[string]*failing
	blamed      map[*failing]bool // only unsettled messages
	pending     int               // the number of unsettled messages that have failed
	odds        odds              // since the last time that none was pending
	lastSuccess uint64            // the highest number of a successful attempt, apart from probes
	veterans    int
	releasedAt  time.Time // when the last pending one was released; zero after another failure
	expired     bool      // whether an outage has reached maxOpen, and nothing has succeeded since
}

// failing is the breaker's record of a delivery that has failed. breaker.mu guards it.
type failing struct {
	since   time.Time // the first failure
	attempt uint64    // the number of the latest attempt that failed
	// failures includes those of earlier deliveries. amongSuccesses is how many of them came before
	// the latest success; the others may belong to an outage.
	failures, amongSuccesses uint64
	// wasBlamed stays set while the blame is ignored, so that it returns if the odds change.
	wasBlamed bool
	veteran   bool
	// blameless reports that the message has left the worker, or that its error is RetryLater.
	blameless bool
}

func newBreaker(maxOpen time.Duration, log *logthrottle.Logger) *breaker {
	return &breaker{maxOpen: maxOpen, log: log, unexplained: map[string]*failing{}, blamed: map[*failing]bool{}}
}

// recordFailure reports whether a failure is probably caused by an outage. inherited is the number
// of failures that earlier deliveries of the message counted.
func (b *breaker) recordFailure(s *supervisor, inherited uint64, err error) bool {
	if b.maxOpen == 0 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failing.Store(true)
	if !b.releasedAt.IsZero() && time.Since(b.releasedAt) >= handoverAfter {
		b.reset()
	}
	b.releasedAt = time.Time{}
	if s.failing == nil {
		s.failing = &failing{since: time.Now(), failures: inherited}
		b.pending++
	}
	f := s.failing
	b.count(f, s.attempt, err)
	b.classify(s.Message.Key, f, inherited)
	if !b.suspectsOutage() {
		b.close("the failing messages also failed among successes; resuming at full concurrency")
	} else if b.outage.Load() == nil {
		b.open(s.runner.active)
		b.log.Unthrottled.Warn("every message is failing; probing until one succeeds, without counting failures",
			s.Message.logArgs("err", err, "max_open", b.maxOpen)...)
	}
	// Occasional successes start new outages, so each message needs a limit of its own.
	return b.outage.Load() != nil && time.Since(f.since) < b.maxOpen
}

// count adds a failed attempt to the message's record and to the odds.
func (b *breaker) count(f *failing, attempt uint64, err error) {
	if f.attempt < b.lastSuccess {
		f.amongSuccesses = f.failures
	}
	f.attempt = attempt
	f.blameless = IsRetryLater(err)
	if !f.blameless {
		b.odds.record(f.failures, false)
	}
	f.failures++
}

// classify decides whether a message that has just failed is blamed or unexplained.
func (b *breaker) classify(key string, f *failing, inherited uint64) {
	if f.wasBlamed && !b.odds.transient(f.amongSuccesses) {
		b.blame(key, f)
	} else {
		delete(b.blamed, f)
		if !b.expired {
			b.unexplained[key] = f
		}
	}
	if inherited >= veteranFailures && !f.veteran {
		f.veteran = true
		b.veterans++
		if b.veterans >= breakerThreshold {
			b.blame(key, f)
		}
	}
}

// recordSuccess blames the messages that failed in earlier attempts, unless the attempt was a probe.
// The dependency has recovered then, which explains their failures.
func (b *breaker) recordSuccess(s *supervisor, p probe) {
	if !b.failing.Load() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case s.failing == nil:
		b.odds.record(0, true)
	case !s.failing.blameless:
		b.odds.record(s.failing.failures, true)
	}
	o := b.outage.Load()
	if o != nil && time.Since(o.start) >= lastingOutage {
		b.acquitUnexplained()
	}
	if o != nil && o == p.outage {
		clear(b.unexplained)
	} else {
		b.lastSuccess = max(b.lastSuccess, s.attempt)
	}
	for key, f := range b.unexplained {
		if f.attempt < s.attempt {
			b.blame(key, f)
		}
	}
	b.expired = false
	b.failing.Store(b.pending > 0 || len(b.unexplained) > 0)
	if !b.suspectsOutage() {
		b.close("a message succeeded; resuming at full concurrency")
	}
}

func (b *breaker) blame(key string, f *failing) {
	delete(b.unexplained, key)
	if !f.blameless {
		f.wasBlamed = true
		b.blamed[f] = true
	}
}

// acquitUnexplained keeps the earlier blame of the unexplained messages from returning.
func (b *breaker) acquitUnexplained() {
	for _, f := range b.unexplained {
		f.wasBlamed = false
	}
}

// forget is called when the loop has finished with a delivery.
func (b *breaker) forget(s *supervisor, released bool) {
	if s.failing == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s.failing.blameless = true
	delete(b.blamed, s.failing)
	if s.failing.veteran {
		b.veterans--
	}
	if b.pending--; b.pending == 0 {
		b.odds = odds{}
		if released {
			b.releasedAt = time.Now()
		}
	}
}

// reset forgets an outage whose end this worker cannot have seen.
func (b *breaker) reset() {
	b.expired = false
	clear(b.unexplained)
	b.close("the failing messages have moved to another worker; resuming at full concurrency")
}

func (b *breaker) suspectsOutage() bool {
	return len(b.unexplained) >= breakerThreshold && len(b.unexplained) >= len(b.blamed)
}

func (b *breaker) open(active context.Context) {
	o := newOutage(active, b.maxOpen)
	b.outage.Store(o)
	b.probing.Go(func() {
		if o.probeUntilEnd(); active.Err() == nil {
			b.expire(o)
		}
	})
}

func (b *breaker) close(reason string) {
	if o := b.outage.Swap(nil); o != nil {
		o.end()
		b.log.Unthrottled.Warn(reason)
	}
}

// expire closes the breaker until the next success, unless o has already ended.
func (b *breaker) expire(o *outage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.outage.Load() != o:
	case !b.releasedAt.IsZero():
		b.reset()
	default:
		b.outage.Store(nil)
		b.expired = true
		clear(b.unexplained)
		b.log.Unthrottled.Error("no message has succeeded within the limit of WithBreaker; failures count again",
			"max_open", b.maxOpen)
	}
}

// admit waits until s may be attempted or is interrupted. It returns the zero value unless the
// attempt is a probe.
func (b *breaker) admit(s *supervisor, isRetry bool) probe {
	if o := b.outage.Load(); o != nil {
		return o.awaitProbe(s.Ownership, isRetry)
	}
	return probe{}
}

// finish records the result of an attempt, which may be a probe.
func (b *breaker) finish(s *supervisor, p probe, result Attempt) {
	if result.Applied {
		b.recordSuccess(s, p)
	}
	p.finish(s.failed, result.Action)
}
