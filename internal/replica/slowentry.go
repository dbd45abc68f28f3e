package replica

import (
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// slowEntry is the time to apply an entry from which the leader logs a warning.
const slowEntry = 4 * entryBudget

// slowEntryLog reports slow entries, each with the caller that probably contributed most to it.
type slowEntryLog struct {
	log      *slog.Logger
	view     func() *fsm.State
	throttle logthrottle.Throttle
}

func (s *slowEntryLog) observe(b *batch, index uint64, took time.Duration) {
	if took < slowEntry {
		return
	}
	var largest share
	for _, x := range b.shares {
		if x.cost > largest.cost {
			largest = x
		}
	}
	caller := &b.proposals[largest.first].Caller
	host, _, _ := net.SplitHostPort(caller.Claim.Address) // a caller may have many connections
	if ok, suppressed := s.throttle.Allow(fmt.Sprint(caller.Client, " ", host), time.Now()); ok {
		s.log.With(s.describe(caller)...).Warn("a log entry was slow to apply, which delayed other writes",
			"caller_requests", largest.requests, "requests", b.requests, "index", index,
			"took", took.Round(time.Millisecond), "suppressed", suppressed)
	}
}

// describe returns the log attributes of a caller. An entry of keepalives and expiry has none.
func (s *slowEntryLog) describe(c *Caller) (attributes []any) {
	if c.Client != 0 {
		attributes = append(attributes, "client", c.Client)
	}
	view := s.view()
	if user, ok := view.Access().Who(c.Claim, view.Time()); ok {
		attributes = append(attributes, "user", user.Name)
	}
	if c.Claim.Address != "" {
		attributes = append(attributes, "address", c.Claim.Address)
	}
	return attributes
}
