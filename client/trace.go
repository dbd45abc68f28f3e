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
	return func(c *config) { c.tracer = p.Tracer("github.com/kvonce/kvonce/client") }
}

// do runs a call until it finishes or ctx is done. If tracing is enabled, it wraps the call in a
// span.
func (c *Client) do(ctx context.Context, x *call) (*kvoncev1.Response, *Error) {
	if c.config.tracer == nil {
		return c.await(ctx, x)
	}
	ctx, span := c.config.tracer.Start(ctx, "kvonce "+x.op, trace.WithSpanKind(trace.SpanKindClient))
	defer span.End()
	x.trace = tracecontext.Of(ctx)
	x.size += proto.Size(&kvoncev1.Request{Trace: x.trace})
	out, err := c.await(ctx, x)
	if err != nil {
		span.SetStatus(codes.Error, string(err.Code))
		span.SetAttributes(attribute.String("kvonce.outcome", err.Outcome.String()))
	}
	return out, err
}
