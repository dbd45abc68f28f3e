package replica

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/internal/wire/tracecontext"
)

// startSpan starts a span for a log entry, linked to each traced request in the batch, and returns
// a function that ends it. It does nothing if no request is traced.
func (p *proposer) startSpan(batch []Proposal) (end func()) {
	var links []trace.Link
	for i := range batch {
		if p.tracer != nil && len(batch[i].Trace) > 0 {
			links = append(links, trace.Link{SpanContext: tracecontext.Parse(batch[i].Trace)})
		}
	}
	if links == nil {
		return func() {}
	}
	_, span := p.tracer.Start(context.Background(), "kvonce log entry", trace.WithLinks(links...), trace.WithAttributes(attribute.Int("kvonce.requests", len(batch))))
	return func() { span.End() }
}
