package workload

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/jepsen/history"
)

// ErrForgotten means that a node executed a request but discarded the response before the client
// acknowledged it.
var ErrForgotten = errors.New("a stored response was discarded")

// Ask sends a new request to all nodes until its outcome is known. The cluster retains the last few
// responses, so that the Again method can request them later.
func (c *Copier) Ask(ctx context.Context) error {
	if c.id == 0 && !c.register(ctx, 0) {
		return fmt.Errorf("%s is not registered", c.Process)
	}
	c.step(ctx)
	if c.id == 0 {
		return fmt.Errorf("%s got no response", c.Process)
	}
	return nil
}

// Again sends one node a duplicate of every request whose response is still retained. It returns
// nil if the node replayed all the responses. A checker later verifies that the replayed responses
// match the originals.
func (c *Copier) Again(ctx context.Context, node string) error {
	if len(c.sent) == 0 {
		return fmt.Errorf("%s has sent no request", c.Process)
	}
	for i := max(len(c.sent)-ackLag, 0); i < len(c.sent); i++ {
		op := c.operation(uint64(i) + 1)
		a := c.sendTo(ctx, c.sent[i], node)
		op.Attempts = []history.Attempt{a}
		if mergeOutcome(&op, &a); op.Outcome != history.Unknown {
			c.record(op)
		}
		switch {
		case a.Replayed && a.Code == "":
		case a.Outcome == history.Applied && a.Code != "":
			return fmt.Errorf("%w: %s returned %s for request %d of %s", ErrForgotten, node, a.Code, i+1, c.Process)
		default:
			return fmt.Errorf("%s did not replay its response to request %d of %s (%s %s)", node, i+1, c.Process, a.Outcome, a.Code)
		}
	}
	return nil
}
