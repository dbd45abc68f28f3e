package consume

import (
	"context"
	"sync"
	"time"
)

const (
	// probeInterval is short, because the breaker cannot tell an outage from a run of bad messages,
	// and healthy messages may be waiting behind that run.
	probeInterval = 250 * time.Millisecond
	// maxProbeInterval is reached if the probes become uncertain, each of which needs an operator.
	maxProbeInterval = time.Minute
	// probeTimeout is how long a probe that has not finished delays the next one.
	probeTimeout = 30 * time.Second
)

// outage is one period in which the breaker is open.
type outage struct {
	start time.Time
	ctx   context.Context // done when the breaker closes
	end   context.CancelFunc
	// New messages and retries are probed independently, so that a slow retry delays no new message.
	newMessages, retries chan probe
}

// probe is the permission for one attempt during an outage.
type probe struct {
	outage *outage
	result chan probeResult // the attempt sends its result, without blocking
}

type probeResult uint8

const (
	probeInconclusive probeResult = iota // the handler did not fail: for example, it was a duplicate
	probeFailed
	probeBecameUncertain
)

func newOutage(active context.Context, limit time.Duration) *outage {
	o := &outage{start: time.Now(), newMessages: make(chan probe), retries: make(chan probe)}
	o.ctx, o.end = context.WithTimeout(active, limit)
	return o
}

func (o *outage) probeUntilEnd() {
	defer o.end()
	var retries sync.WaitGroup
	retries.Go(func() { o.sendProbes(o.retries) })
	o.sendProbes(o.newMessages)
	retries.Wait()
}

// sendProbes lets one message of a queue through at a time, until the outage ends.
func (o *outage) sendProbes(queue chan<- probe) {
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
		result = o.sendProbe(queue)
	}
}

func (o *outage) sendProbe(queue chan<- probe) (result probeResult) {
	next := probe{o, make(chan probeResult, 1)}
	select {
	case queue <- next:
	case <-o.ctx.Done():
	}
	select {
	case result = <-next.result:
	case <-time.After(probeTimeout):
	case <-o.ctx.Done():
	}
	return result
}

// awaitProbe returns the zero value if the outage or the ownership of the message ends first.
func (o *outage) awaitProbe(ownership context.Context, isRetry bool) (p probe) {
	queue := o.newMessages
	if isRetry {
		queue = o.retries
	}
	select {
	case p = <-queue:
	case <-o.ctx.Done():
	case <-ownership.Done():
	}
	return p
}

func (p probe) finish(failed bool, action Action) {
	switch {
	case p.outage == nil:
	case failed && action == ActionUncertain:
		p.result <- probeBecameUncertain
	case failed && action != ActionDeadLetter:
		p.result <- probeFailed
	default:
		p.result <- probeInconclusive
	}
}
