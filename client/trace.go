package client

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/tracecontext"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WithTracerProvider creates an OpenTelemetry span for each read and write, as a child of the span
// in its context, and propagates the trace to the nodes. Spans contain no keys or values.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(c *config) { c.Tracer = p.Tracer("github.com/kvonce/kvonce/client") }
}

// startSpan starts the span of a call that is not queued yet, if tracing is enabled.
func (c *Client) startSpan(ctx context.Context, x *call) (end func(*Error)) {
	if c.config.Tracer == nil {
		return func(*Error) {}
	}
	ctx, span := c.config.Tracer.Start(ctx, "kvonce "+x.op, trace.WithSpanKind(trace.SpanKindClient))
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
