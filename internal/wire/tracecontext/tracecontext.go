// Package tracecontext encodes an OpenTelemetry span context for the wire protocol.
package tracecontext

import (
	"context"

	"go.opentelemetry.io/otel/trace"
)

// size is the encoded length of a trace ID, a span ID and the trace flags.
const size = 16 + 8 + 1

// Of returns the encoded span context of ctx, or nil if there is none or the trace is not sampled.
func Of(ctx context.Context) []byte {
	c := trace.SpanContextFromContext(ctx)
	if !c.IsValid() || !c.IsSampled() {
		return nil
	}
	t, s := c.TraceID(), c.SpanID()
	return append(append(append(make([]byte, 0, size), t[:]...), s[:]...), byte(c.TraceFlags()))
}

// Parse decodes a span context that the Of function encoded on another machine. For malformed input
// it returns an invalid span context.
func Parse(b []byte) trace.SpanContext {
	if len(b) != size {
		return trace.SpanContext{}
	}
	return trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID(b[:16]), SpanID: trace.SpanID(b[16:24]), TraceFlags: trace.TraceFlags(b[24]), Remote: true})
}
