package main

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
)

var clockCommand = group("clock", "Repair the effects of a wrong clock.", "kvclient clock reset-mark\n", []*command{{
	name:    "clock reset-mark",
	summary: "Lower the clock mark to the time of a quorum's clocks.",
	details: "The clock mark is the latest time that any leader has recorded since the last reset. Correct the clocks first.\n" +
		"An unfinished message with an external side effect becomes uncertain if the cluster can no longer\n" +
		"tell whether its idempotency window has passed, unless its worker completes it.\n" +
		"A mark that is ahead by at most max_clock_skew_ms is left unchanged.",
	examples: "kvclient clock reset-mark\n",
	prepare:  noFlags(func(ctx context.Context, a *app, _ []string) error { return a.withClient(ctx, a.resetClockMark) }),
}})

func (a *app) resetClockMark(ctx context.Context, c *client.Client) error {
	r, err := c.ResetClockMark(ctx)
	if err != nil {
		return err
	}
	text := "The clock mark is not ahead; nothing changed.\n"
	if r.Lowered > 0 {
		text = fmt.Sprintf("Lowered the clock mark by %v. Idempotency windows closed: %d.\n", r.Lowered.Round(time.Second), r.Messages)
	}
	if r.Messages > 0 {
		a.hint("these messages become uncertain unless their workers complete them; see 'kvclient inbox consumers'")
	}
	return a.printResult(text, fields{"lowered_ms": r.Lowered.Milliseconds(), "messages": r.Messages}, r.Meta)
}
