package replica

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/internal/wire/tracecontext"
)

// startSpan starts a tracing span for a log entry, and links the span to each traced request in the
// entry. It returns nil if no request is traced.
func (p *proposer) startSpan(proposals []Proposal) trace.Span {
	if p.tracer == nil {
		return nil
	}
	var links []trace.Link
	for i := range proposals {
		if encoded := proposals[i].Trace; len(encoded) > 0 {
			links = append(links, trace.Link{SpanContext: tracecontext.Parse(encoded)})
		}
	}
	if links == nil {
		return nil
	}
	requests := attribute.Int("kvonce.requests", len(proposals))
	_, span := p.tracer.Start(context.Background(), "kvonce log entry",
		trace.WithLinks(links...), trace.WithAttributes(requests))
	return span
}
