package service

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/internal/wire/tracecontext"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// traced starts a span if the caller is tracing the request, and returns a reply function that ends
// the span. It replaces the caller's span context in *spanContext with the context of the new span,
// so that later work on the request creates child spans.
func (h *requestHandler) traced(method string, spanContext *[]byte, reply replyFunc) replyFunc {
	if h.tracer == nil || len(*spanContext) == 0 {
		return reply
	}
	ctx := trace.ContextWithRemoteSpanContext(context.Background(), tracecontext.Parse(*spanContext))
	ctx, span := h.tracer.Start(ctx, "kvonce "+method, trace.WithSpanKind(trace.SpanKindServer))
	*spanContext = tracecontext.Of(ctx)
	return func(out *kvoncev1.Response) {
		span.SetAttributes(
			attribute.String("kvonce.code", out.GetCode().String()),
			attribute.Int64("kvonce.index", int64(out.GetIndex())),
			attribute.Bool("kvonce.replayed", out.GetReplayed()),
		)
		span.End()
		reply(out)
	}
}
