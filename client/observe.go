package client

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// reportDecision logs the result of an inbox call and passes it to the observer, if there is one.
func (c *Consumer) reportDecision(op string, m *Message, resp *inboxResponse, err error, elapsed time.Duration) {
	i := resp.result()
	level := slog.LevelDebug
	switch i.GetStatus() {
	case kvoncev1.InboxResult_CONFLICT, kvoncev1.InboxResult_UNCERTAIN, kvoncev1.InboxResult_DEAD:
		level = slog.LevelWarn
	}
	log := c.client.config.Log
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
		shown := d
		shown.Key = c.loggedKey(m)
		log.Log(context.Background(), level, "inbox decision", "decision", shown)
	}
	if c.observe != nil {
		c.observe(d)
	}
}

// logArgs returns the attributes that identify a message in the log, followed by args.
func (c *Consumer) logArgs(m *Message, args ...any) []any {
	return label.LogArgs(c.loggedKey(m), m.CorrelationID, args...)
}

func (c *Consumer) loggedKey(m *Message) string {
	if c.privateKeys {
		return "***"
	}
	return m.Key
}
