package service

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These are the numbers of client slots that operators can use above the limits on clients.
// Applications may run with an operator's permissions, so their part of the reserve is smaller than
// that of kvclient's short-lived clients.
const (
	operatorReserve = 64
	kvclientReserve = 128
)

// registrationItem returns the log item that registers a client for an authenticated caller, or for
// any caller if authentication is disabled.
func registrationItem(view *fsm.State, creds access.Credentials, reg registry.Registration) *fsm.Item {
	rules := view.Access()
	u, known := rules.UserOf(creds, view.Time())
	if known = known && rules.Enabled; known {
		reg.Verifier = ownedBy(u.Name, reg.Verifier)
	}
	if known {
		reg.User = u.Name
	}
	operates := known && rules.May(u, access.Need{Permission: access.Operate})
	switch {
	// Without authentication every caller is an operator, so only kvclient gets a reserve.
	case (operates || !rules.Enabled) && kvoncev1.IsOneShot(reg.Name, reg.TTL):
		reg.Reserve = kvclientReserve
	case operates:
		reg.Reserve = operatorReserve
	}
	return &fsm.Item{Kind: fsm.ItemRegisterAs, Register: reg}
}

func expireClientsOf(m *kvoncev1.ExpireClients) (fsm.Command, error) {
	c := fsm.Command{Kind: fsm.ExpireClients, Clients: m.GetIds()}
	if n := len(c.Clients); n == 0 || n > fsm.MaxExpireClients {
		return c, invalid("ids", "has %d client IDs, must have 1 to %d", n, fsm.MaxExpireClients)
	}
	return c, nil
}

func eventOfExpiry(c *fsm.Command) audit.Event {
	e := audit.Event{Action: "clients expire"}
	for _, id := range c.Clients {
		e.About = append(e.About, strconv.FormatUint(id, 10))
	}
	return e
}

// resetClockMark proposes a ResetClockMark command with a time that a quorum's clocks confirm. It
// waits for the voters in its own goroutine.
func (h *requestHandler) resetClockMark(caller transport.Caller, c fsm.Command, trace []byte, reply replyFunc) error {
	if err := h.admit(caller.Credentials, &c); err != nil {
		return err
	}
	go func() {
		confirmed, err := h.replica.Clocks().ConfirmedTime(context.Background())
		if err != nil {
			reply(&kvoncev1.Response{Code: kvoncev1.Code_CLOCK_BEHIND, Outcome: kvoncev1.Outcome_NOT_APPLIED, Message: err.Error()})
			return
		}
		c.Wall = uint64(unixMs(confirmed))
		if err := h.proposeUnregistered(caller, &c, trace, reply); err != nil {
			reply(h.rejection(err))
		}
	}()
	return nil
}

// clockMarkWarnings returns the clock mark alarm, if the mark is ahead. The message names the mark
// instead of the difference, because the status output merges only identical messages.
func clockMarkWarnings(view *fsm.State, ahead time.Duration) []health.Warning {
	if ahead == 0 {
		return nil
	}
	return []health.Warning{{Name: "clock_mark", Exhausted: true, Message: fmt.Sprintf(
		"clock mark alarm: a leader's clock showed %s, which is in the future, so external work can fail with CLOCK_BEHIND "+
			"or become uncertain; correct the clocks, then run 'kvclient clock reset-mark'",
		time.UnixMilli(int64(view.Wall())).UTC().Format(time.RFC3339))}}
}
