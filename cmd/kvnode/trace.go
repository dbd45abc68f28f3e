package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// traceTimeout is how long a node may take to export its remaining spans at shutdown.
const traceTimeout = time.Second

// traceResource returns the OpenTelemetry resource that describes the node. OTEL_SERVICE_NAME and
// OTEL_RESOURCE_ATTRIBUTES take precedence over the defaults.
func traceResource(c *node.Config) *resource.Resource {
	defaults := resource.NewSchemaless(semconv.ServiceName("kvonce"), semconv.ServiceInstanceID(c.ID), semconv.ServiceVersion(c.Version))
	merged, _ := resource.Merge(defaults, resource.Environment()) // Merge fails only if both resources have a schema.
	return merged
}

// startTracing configures a node to export its spans to an OTLP collector. The returned function
// flushes the remaining spans.
func startTracing(endpoint string, c *node.Config, log *slog.Logger) (stop func(), err error) {
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return nil, usagef("--otlp-endpoint is %q, must be http://host:port or https://host:port", endpoint)
	}
	exporter, err := otlptracegrpc.New(context.Background(), otlptracegrpc.WithEndpointURL(endpoint)) // connects lazily
	if err != nil {
		return nil, fmt.Errorf("--otlp-endpoint: %w", err)
	}
	var throttle logthrottle.Throttle
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) {
		if ok, _ := throttle.Allow("", time.Now()); ok {
			log.Warn("cannot export trace spans", "endpoint", endpoint, "error", err)
		}
	}))
	limits := sdktrace.NewSpanLimits()
	// The span of a log entry has one link for each request in the entry.
	limits.LinkCountLimit = c.Tuning.BatchRequests
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter), sdktrace.WithRawSpanLimits(limits),
		sdktrace.WithResource(traceResource(c)))
	c.Tracer = provider.Tracer("github.com/kvonce/kvonce")
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), traceTimeout)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			otel.Handle(err)
		}
	}, nil
}
