package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// spanCollector is an OTLP collector that stores the spans it receives.
type spanCollector struct {
	collector.UnimplementedTraceServiceServer
	mu    sync.Mutex
	spans []*otlp.Span
}

func (c *spanCollector) Export(_ context.Context, r *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, resource := range r.GetResourceSpans() {
		for _, scope := range resource.GetScopeSpans() {
			c.spans = append(c.spans, scope.GetSpans()...)
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// requireTrace checks that the given span has a child span for the write request, and that the span
// of a log entry links to that child.
func (c *spanCollector) requireTrace(t require.TestingT, traceID, spanID string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	request := slices.IndexFunc(c.spans, func(s *otlp.Span) bool {
		return s.GetName() == "kvonce write" && fmt.Sprintf("%x %x", s.GetTraceId(), s.GetParentSpanId()) == traceID+" "+spanID
	})
	require.NotEqual(t, -1, request, "the request of %s", spanID)
	require.True(t, slices.ContainsFunc(c.spans, func(s *otlp.Span) bool {
		return s.GetName() == "kvonce log entry" && slices.ContainsFunc(s.GetLinks(), func(l *otlp.Span_Link) bool {
			return string(l.GetSpanId()) == string(c.spans[request].GetSpanId())
		})
	}), "the log entry")
}

// A trace propagates from the caller through a follower and the leader to the log entry.
func TestTracePropagatesToLogEntry(t *testing.T) {
	slow.Test(t)
	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	spans, server := &spanCollector{}, grpc.NewServer()
	collector.RegisterTraceServiceServer(server, spans)
	go func() { _ = server.Serve(port) }()
	defer server.Stop()
	l := newLocal(t, 2)
	p := l.start(t, append([]string{"--", "--otlp-endpoint=http://" + port.Addr().String()}, clustertest.Steady()...)...)
	p.awaitOutput("cluster is ready")

	own := tracetest.NewInMemoryExporter()
	c, err := client.Open(t.Context(), client.WithEndpoints(fmt.Sprintf("127.0.0.1:%d", l.base+1)),
		client.WithTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSyncer(own))))
	require.NoError(t, err)
	_, err = c.Put(t.Context(), "k", []byte("v"))
	require.NoError(t, err)
	call := own.GetSpans()[0]
	require.Equal(t, "kvonce put", call.Name)
	require.NoError(t, c.Close(t.Context()))

	const traceID, spanID = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
	for i := 1; i <= l.nodes; i++ {
		for _, key := range []string{"", fmt.Sprint("key-", i)} {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPut, fmt.Sprintf("http://127.0.0.1:%d/v1/kv/k", l.base+200+i), strings.NewReader("v"))
			require.NoError(t, err)
			r.Header.Set("traceparent", fmt.Sprintf("00-%s-%s-01", traceID, uniqueSpanID(spanID, i, key)))
			if key != "" {
				r.Header.Set("Idempotency-Key", key)
			}
			response, err := http.DefaultClient.Do(r)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			require.Equal(t, http.StatusNoContent, response.StatusCode)
		}
	}
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		spans.requireTrace(t, call.SpanContext.TraceID().String(), call.SpanContext.SpanID().String())
		for i := 1; i <= l.nodes; i++ {
			spans.requireTrace(t, traceID, uniqueSpanID(spanID, i, ""))
			spans.requireTrace(t, traceID, uniqueSpanID(spanID, i, "with a key"))
		}
	}, clustertest.ReadyTimeout, 100*time.Millisecond)
	p.signal(syscall.SIGTERM)
	p.requireExit(0)
}

// uniqueSpanID derives a distinct span ID for each request from id.
func uniqueSpanID(id string, node int, key string) string {
	if key != "" {
		node += 4
	}
	return fmt.Sprint(id[:15], node)
}
