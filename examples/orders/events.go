package main

import (
	"context"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// traceHeaders lets an event's receiver continue the caller's trace.
func traceHeaders(ctx context.Context) map[string]string {
	headers := propagation.MapCarrier{}
	otel.GetTextMapPropagator().Inject(ctx, headers)
	return headers
}

// parkOldNotices gives up on a notice that has kept failing for a day. Other events are retried forever.
func parkOldNotices(publish sqloutbox.Publisher) sqloutbox.Publisher {
	return func(ctx context.Context, e sqloutbox.Event) error {
		err, attempt := publish(ctx, e), sqloutbox.AttemptOf(ctx)
		if err != nil && e.Topic == "orders.declined" && attempt.Age > 24*time.Hour && attempt.Number >= 3 {
			return consume.GiveUp(err)
		}
		return err
	}
}
