package client

import (
	"context"
	"sync/atomic"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// combiners has a combiner for each kind of call. The kinds never share a batch, because completions
// have priority on a busy node, are accepted on a full disk, and are never shed.
type combiners struct{ process, begin, complete *combiner }

func newCombiners(w *worker) combiners {
	callers := new(atomic.Int64)
	newCombiner := func(op string) *combiner {
		return &combiner{worker: w, op: op, callers: callers, lingers: w.inRun}
	}
	return combiners{process: newCombiner("process"), begin: newCombiner("begin"), complete: newCombiner("complete")}
}

// mayShare reports whether a message's call may share a batch. Run accepts all, but other callers may
// rely on properties of single requests: their own traces, their number, and their order, which the
// fallback from a batch does not keep.
func (w *worker) mayShare(m *Message, takesTurns bool) bool {
	config := w.client.config
	needsOrder := config.Ordered || (m.Entity != "" && !takesTurns)
	return w.inRun || (config.Tracer == nil && config.MaxUnresolved == 0 && !needsOrder)
}

// callCombined is like call, but lets the call share a batch.
func (w *worker) callCombined(
	ctx context.Context, b *combiner, m *Message, takesTurns bool, call *kvoncev1.BatchMessage,
) (inboxResponse, error) {
	if !w.mayShare(m, takesTurns) || ctx.Err() != nil {
		return w.call(ctx, b.op, m, call.Call(nil))
	}
	call.MessageKey = []byte(m.Key)
	return w.callWith(ctx, b.op, m, func() (inboxResponse, *Error) { return b.submit(ctx, call) })
}
