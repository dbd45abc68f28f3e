package engine

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/internal/wire/tracecontext"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Reply is the successful response to a call.
type Reply struct {
	Response *kvoncev1.Response
	// Node is the ID of the node that responded.
	Node string
	// Sent is when the call's first attempt was sent.
	Sent time.Time
	// Lost, if not nil, is an earlier request that may have done the call's work. See WriteKeyed.
	Lost *LostRequest
}

// Read sends a read, and retries it until a node responds or ctx is done.
func (d *Driver) Read(ctx context.Context, op string, read *kvoncev1.Read) (Reply, *Error) {
	return d.send(ctx, newRead(op, read))
}

// WriteUnregistered sends a command without deduplication. It does not retry an attempt that may
// have reached the log.
func (d *Driver) WriteUnregistered(ctx context.Context, cmd Command) (Reply, *Error) {
	return d.send(ctx, newCommand(kindUnregistered, cmd))
}

// send runs a call until it finishes or ctx is done. If tracing is enabled, it wraps the call in a
// span.
func (d *Driver) send(ctx context.Context, x *call) (Reply, *Error) {
	endSpan := d.startSpan(ctx, x)
	response, err := d.await(ctx, x)
	endSpan(err)
	if err != nil {
		return Reply{}, err
	}
	return Reply{Response: response, Node: x.node, Sent: x.sent, Lost: x.lost}, nil
}

// await submits a call and blocks until it finishes or ctx is done.
func (d *Driver) await(ctx context.Context, x *call) (*kvoncev1.Response, *Error) {
	if err := d.begin(ctx, x); err != nil {
		return nil, err
	}
	if ctx.Done() == nil {
		defer time.AfterFunc(endlessCallWarning, func() { d.warnOfEndlessCall(x) }).Stop()
	}
	select {
	case <-x.done:
		return x.response, x.err
	case <-ctx.Done():
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.engine.abandon(x, grace.ContextError(ctx)); err != nil {
		return nil, err
	}
	return x.response, x.err
}

// warnOfEndlessCall logs the error that a deadline would have returned.
func (d *Driver) warnOfEndlessCall(x *call) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !x.finished {
		d.engine.log.Warn("a call is still waiting for the cluster, and its context has no deadline",
			"for", endlessCallWarning, "err", d.engine.waitError(x))
	}
}

// begin queues a call, and wakes the goroutine that sends it, session.send. The response arrives at
// engine.receive, and engine.finish then closes x.done.
func (d *Driver) begin(ctx context.Context, x *call) *Error {
	if x.size > x.sizeLimit() {
		return tooLarge(x.op)
	}
	if ctx.Err() != nil {
		err := x.fail(consume.CodeNotSent, NotApplied, "")
		err.Cause = grace.ContextError(ctx)
		return err
	}
	if x.command != nil && d.config.BeforeWrite != nil {
		d.config.BeforeWrite(ctx)
	}
	if deadline, ok := ctx.Deadline(); ok {
		x.setDeadline(&d.config, deadline, time.Now())
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.engine.add(x); err != nil {
		return err
	}
	d.wakeLocked()
	return nil
}

// startSpan starts the span of a call that is not queued yet, if tracing is enabled.
func (d *Driver) startSpan(ctx context.Context, x *call) (end func(*Error)) {
	if d.config.Tracer == nil {
		return func(*Error) {}
	}
	ctx, span := d.config.Tracer.Start(ctx, "kvonce "+x.op, trace.WithSpanKind(trace.SpanKindClient))
	x.trace = tracecontext.Of(ctx)
	x.size += proto.Size(&kvoncev1.Request{Trace: x.trace})
	return func(err *Error) {
		if err != nil {
			span.SetStatus(codes.Error, string(err.Code))
			span.SetAttributes(attribute.String("kvonce.outcome", err.Outcome.String()))
		}
		span.End()
	}
}

// awaitOwnCall blocks until a registration or close request finishes or ctx is done. The request
// stays queued in the latter case.
func (d *Driver) awaitOwnCall(ctx context.Context, x *call) error {
	select {
	case <-x.done:
	case <-ctx.Done():
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !x.finished {
		err := d.engine.waitError(x)
		err.Cause = grace.ContextError(ctx)
		return err
	}
	if x.err != nil {
		return x.err
	}
	return nil
}
