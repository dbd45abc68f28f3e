package consume

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/logthrottle"
)

const (
	// breakerThreshold is how many different messages must fail in a row to open the breaker.
	breakerThreshold = 5
	// probeInterval is short, because the breaker cannot tell an outage from a run of bad messages,
	// and healthy messages may be waiting behind that run.
	probeInterval = 250 * time.Millisecond
	// maxProbeInterval is reached if the probes become uncertain, each of which needs an operator.
	maxProbeInterval = time.Minute
	// probeTimeout is how long a probe that has not finished delays the next one.
	probeTimeout = 30 * time.Second
)

// breaker detects an outage of the handler's dependency. While it is open, failures do not count,
// and messages are attempted one at a time, as probes.
type breaker struct {
	maxOpen time.Duration // 0 disables the breaker
	log     *logthrottle.Logger
	probing sync.WaitGroup

	outage  atomic.Pointer[outage] // nil while the breaker is closed
	failing atomic.Bool            // whether failed has entries; keeps healthy traffic off the mutex

	mu sync.Mutex
	// failed holds the keys that failed since the last success. It stays full when an outage
	// reaches maxOpen, so the breaker opens again only after a success.
	failed map[string]struct{}
}

// outage is one period in which the breaker is open.
type outage struct {
	ctx context.Context // done when the breaker closes
	end context.CancelFunc
	// New messages and retries wait separately, so that each gets about half of the probes.
	newMessages, retries chan probe
}

// probe is the permission for one attempt. The attempt sends its result, without blocking.
type probe chan probeResult

type probeResult uint8

const (
	probeInconclusive probeResult = iota // the handler did not fail: for example, it was a duplicate
	probeFailed
	probeBecameUncertain
)

// recordFailure reports whether a failure is probably caused by an outage.
func (b *breaker) recordFailure(s *supervisor, err error) bool {
	if b.maxOpen == 0 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.failed) < breakerThreshold {
		b.failing.Store(true)
		b.failed[s.Message.Key] = struct{}{}
		if len(b.failed) == breakerThreshold {
			b.open(s.runner.active)
			b.log.Warn("every message is failing; probing until one succeeds, without counting failures",
				s.Message.logArgs("err", err, "max_open", b.maxOpen)...)
		}
	}
	// Occasional successes start new outages, so each message needs a limit of its own.
	return b.outage.Load() != nil && time.Since(s.firstFailure) < b.maxOpen
}

// recordSuccess closes the breaker.
func (b *breaker) recordSuccess() {
	if !b.failing.Load() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failing.Store(false)
	clear(b.failed)
	if o := b.outage.Swap(nil); o != nil {
		o.end()
		b.log.Warn("a message succeeded; resuming at full concurrency")
	}
}

func (b *breaker) open(active context.Context) {
	o := &outage{newMessages: make(chan probe), retries: make(chan probe)}
	o.ctx, o.end = context.WithTimeout(active, b.maxOpen)
	b.outage.Store(o)
	b.probing.Go(func() {
		defer o.end()
		o.sendProbes()
		if active.Err() == nil && b.outage.CompareAndSwap(o, nil) {
			b.log.Unthrottled.Error("no message has succeeded within the limit of WithBreaker; failures count again",
				"max_open", b.maxOpen)
		}
	})
}

// sendProbes lets one message through at a time, until the outage ends.
func (o *outage) sendProbes() {
	interval, result := probeInterval, probeFailed
	for o.ctx.Err() == nil {
		if result == probeBecameUncertain {
			interval = min(2*interval, maxProbeInterval)
		}
		if result != probeInconclusive {
			select {
			case <-time.After(interval):
			case <-o.ctx.Done():
			}
		}
		result = o.sendProbe()
	}
}

func (o *outage) sendProbe() (result probeResult) {
	next := make(probe, 1)
	select {
	case o.newMessages <- next:
	case o.retries <- next:
	case <-o.ctx.Done():
	}
	select {
	case result = <-next:
	case <-time.After(probeTimeout):
	case <-o.ctx.Done():
	}
	return result
}

// admit waits until s may be attempted or is interrupted. It returns nil unless the attempt is a
// probe.
func (b *breaker) admit(s *supervisor, isRetry bool) probe {
	o := b.outage.Load()
	if o == nil {
		return nil
	}
	queue := o.newMessages
	if isRetry {
		queue = o.retries
	}
	select {
	case p := <-queue:
		return p
	case <-o.ctx.Done():
	case <-s.Ownership.Done():
	}
	return nil
}

// finish records the result of an attempt, which may be a probe.
func (b *breaker) finish(p probe, failed bool, result Attempt) {
	if result.Applied {
		b.recordSuccess()
	}
	switch {
	case p == nil:
	case failed && result.Action == ActionUncertain:
		p <- probeBecameUncertain
	case failed && result.Action != ActionDeadLetter:
		p <- probeFailed
	default:
		p <- probeInconclusive
	}
}
