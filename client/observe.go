package client

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Decision describes the result of one [Consumer] or [Grant] call, for logs and metrics.
type Decision struct {
	// Consumer, Key and CorrelationID identify the message.
	Consumer, Key, CorrelationID string
	// Call is process, begin, extend, complete, abandon, release or attach.
	Call string
	// Status is the message's status, such as processed, duplicate, granted, in_progress, conflict
	// or uncertain. If there is no such status, it is the error code in lower case.
	Status string
	// Outcome is the outcome of the call.
	Outcome Outcome
	// Attempt and Fence are the latest grant's attempt number and fencing token, or 0.
	Attempt, Fence uint64
	// Elapsed is the latency of the call.
	Elapsed time.Duration
}

// LogValue implements [slog.LogValuer].
func (d Decision) LogValue() slog.Value {
	return slog.GroupValue(slog.String("correlation", d.CorrelationID), slog.String("consumer", d.Consumer), slog.String("key", d.Key),
		slog.String("call", d.Call), slog.String("status", d.Status), slog.String("outcome", d.Outcome.String()),
		slog.Uint64("attempt", d.Attempt), slog.Uint64("fence", d.Fence), slog.Duration("elapsed", d.Elapsed))
}

// reportDecision logs the result of an inbox call and passes it to the observer, if there is one.
func (c *Consumer) reportDecision(op string, m *Message, resp *inboxResponse, err error, elapsed time.Duration) {
	i := resp.result()
	level := slog.LevelDebug
	switch i.GetStatus() {
	case kvoncev1.InboxResult_CONFLICT, kvoncev1.InboxResult_UNCERTAIN, kvoncev1.InboxResult_DEAD:
		level = slog.LevelWarn
	}
	log := c.client.config.log
	logged := log.Enabled(context.Background(), level)
	if !logged && c.observe == nil {
		return
	}
	d := Decision{Consumer: c.name, Key: m.Key, CorrelationID: m.CorrelationID, Call: op, Status: i.GetStatus().String(),
		Outcome: OutcomeOf(err), Attempt: i.GetAttempts(), Fence: i.GetFence(), Elapsed: elapsed}
	if e, ok := errors.AsType[*Error](err); ok {
		d.Status = string(e.Code)
	}
	d.Status = strings.ToLower(d.Status)
	if logged {
		log.Log(context.Background(), level, "inbox decision", "decision", d)
	}
	if c.observe != nil {
		c.observe(d)
	}
}
