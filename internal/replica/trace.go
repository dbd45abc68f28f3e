package replica

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/internal/wire/tracecontext"
)

// startSpan starts a tracing span for a log entry, and links the span to each traced request in the
// batch. It returns a function that ends the span. It does nothing if no request is traced.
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
