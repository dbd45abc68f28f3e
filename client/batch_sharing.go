package client

import (
	"context"
	"sync/atomic"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// combiners has a combiner for each kind of call. The kinds never share a batch, because completions
// have priority on a busy node, are accepted on a full disk, and are never shed.
type combiners struct{ process, begin, complete *combiner }

func newCombiners(c *Consumer) combiners {
	callers := new(atomic.Int64)
	newCombiner := func(op string) *combiner {
		return &combiner{consumer: c, op: op, callers: callers, lingers: c.inRun}
	}
	return combiners{process: newCombiner("process"), begin: newCombiner("begin"), complete: newCombiner("complete")}
}

// mayShare reports whether a message's call may share a batch. Run accepts all, but other callers may
// rely on properties of single requests: their own traces, their number, and their order, which the
// fallback from a batch does not keep.
func (c *Consumer) mayShare(m *Message) bool {
	config := c.client.config
	needsOrder := config.Ordered || (m.Entity != "" && !c.entitiesTakeTurns)
	return c.inRun || (config.Tracer == nil && config.MaxUnresolved == 0 && !needsOrder)
}

// callCombined is like Consumer.call, but lets the call share a batch.
func (c *Consumer) callCombined(
	ctx context.Context, b *combiner, m *Message, call *kvoncev1.BatchMessage,
) (inboxResponse, error) {
	if !c.mayShare(m) || ctx.Err() != nil {
		return c.call(ctx, b.op, m, call.Call(nil))
	}
	call.MessageKey = []byte(m.Key)
	return c.callWith(ctx, b.op, m, func() (inboxResponse, *Error) { return b.submit(ctx, call) })
}
