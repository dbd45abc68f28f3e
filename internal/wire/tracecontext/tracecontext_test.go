package tracecontext

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/trace"
)

func TestSpanContextRoundTrips(t *testing.T) {
	config := trace.SpanContextConfig{TraceID: trace.TraceID{1, 15: 2}, SpanID: trace.SpanID{3, 7: 4}, TraceFlags: trace.FlagsSampled, Remote: true}
	b := Of(trace.ContextWithSpanContext(t.Context(), trace.NewSpanContext(config)))
	require.Equal(t, trace.NewSpanContext(config), Parse(b))
	require.False(t, Parse(b[1:]).IsValid())
	config.TraceFlags = 0
	require.Nil(t, Of(trace.ContextWithSpanContext(t.Context(), trace.NewSpanContext(config))), "the trace is not sampled")
	require.Nil(t, Of(t.Context()))
}
