package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// idleTTL is the TTL of an idle client, which is its minimum lifetime.
const idleTTL = 5 * time.Second

// Idle repeatedly registers a new client and sends one request to one node. The client then stays
// idle for about its TTL, and resends the request to all nodes. Some clients expire before the
// duplicates arrive, and some expire while the duplicates are in flight. Either way, every response
// must report the request's outcome, and that outcome must never change.
func (c *Copier) Idle(ctx context.Context) {
	for ctx.Err() == nil {
		if !c.register(ctx, idleTTL) {
			continue
		}
		r, op := c.next()
		for node := range c.Nodes { // pick an arbitrary node
			a := c.sendTo(ctx, r, node)
			op.Attempts = append(op.Attempts, a)
			mergeOutcome(&op, &a)
			break
		}
		Sleep(ctx, idleTTL-time.Second+rand.N(3*time.Second))
		for deadline := time.Now().Add(resolveTimeout); time.Now().Before(deadline); Sleep(ctx, requestPause) {
			c.sendToAll(context.WithoutCancel(ctx), r, &op)
			if op.Outcome != history.Unknown && len(op.Attempts) > 10*len(c.Nodes) {
				break
			}
		}
		c.record(op)
	}
}
