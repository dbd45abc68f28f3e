package replica

import (
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/kvonce/kvonce/internal/replica/fairqueue"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// slowEntry is the time to apply an entry from which the leader logs a warning.
const slowEntry = 4 * fairqueue.EntryBudget

// slowEntryLog reports slow entries, each with the caller that probably contributed most to it.
type slowEntryLog struct {
	log      *slog.Logger
	throttle logthrottle.Throttle
}

func (s *slowEntryLog) observe(b *fairqueue.Batch, index uint64, took time.Duration) {
	if took < slowEntry {
		return
	}
	caller, requests := b.CostliestCaller()
	host, _, _ := net.SplitHostPort(caller.Address) // a caller may have many connections
	if ok, suppressed := s.throttle.Allow(fmt.Sprint(caller.Client, " ", host), time.Now()); ok {
		s.log.With(callerAttributes(caller)...).Warn("a log entry was slow to apply, which delayed other writes",
			"caller_requests", requests, "requests", b.Requests, "index", index,
			"took", took.Round(time.Millisecond), "suppressed", suppressed)
	}
}

// callerAttributes describes a caller for the log. An entry of keepalives and expiry has no caller.
func callerAttributes(c *fairqueue.Caller) (list []any) {
	if c.Client != 0 {
		list = append(list, "client", c.Client)
	}
	if c.User != "" {
		list = append(list, "user", c.User)
	}
	if c.Address != "" {
		list = append(list, "address", c.Address)
	}
	return list
}
