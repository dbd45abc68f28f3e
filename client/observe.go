package client

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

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
