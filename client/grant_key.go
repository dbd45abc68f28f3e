package client

import "github.com/kvonce/kvonce/internal/state/downstream"

// IdempotencyKey returns the key to send with every downstream request, for example in an
// Idempotency-Key header. It depends only on the consumer name and message key, so it is the same
// for every attempt. For several different requests to one system, use [Grant.StepKey].
func (g *Grant) IdempotencyKey() string {
	if g == nil {
		panic("an idempotency key requires a consumer with the WithExternal or WithLease option")
	}
	if g.key == "" { // The cluster sends the key only for external work.
		return downstream.Key(downstream.UserScope, g.worker.name, g.message.Key)
	}
	return g.key
}

// StepKey returns the idempotency key for one of several downstream requests. The key is
// [Grant.IdempotencyKey] followed by a hyphen and the step name. Give each request a short step
// name, such as "capture", and never change the name while messages are unfinished.
func (g *Grant) StepKey(step string) string { return g.IdempotencyKey() + "-" + step }
