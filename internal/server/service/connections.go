package service

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// FromOperator reports whether a request may use a spare connection. The operate permission is not
// enough, because applications have it too if they run as root or without authentication.
func (s *Service) FromOperator(c transport.Caller, r *kvoncev1.Request) bool {
	h := s.started.Load()
	if h == nil {
		return false
	}
	view := h.replica.View()
	if authorize(h.replica, view, c.Credentials, access.Need{Permission: access.Operate}) != nil {
		return false
	}
	if m := r.GetRegister(); m != nil {
		return kvoncev1.IsOneShot(m.GetName(), m.GetTtlMs())
	}
	if m := r.GetUnregistered(); m != nil {
		command, err := commandOf(m)
		return err != nil || !addsData(&command)
	}
	client, registered := view.Registry().Client(c.ClientID)
	return !registered || kvoncev1.IsOneShot(client.Name, client.TTL)
}

func connectionWarnings(budgets *budget.Node) (list []health.Warning) {
	for _, port := range budgets.ConnectionStats() {
		if u := (health.Usage{Used: uint64(port.Used), Limit: uint64(port.Limit)}); u.Percent() >= health.QuotaWarningPercent {
			list = append(list, health.Warning{Name: port.Name, Exhausted: u.Used >= u.Limit, Message: fmt.Sprintf(
				"%d of %d %s are in use; look for an application that does not reuse or close its clients",
				u.Used, u.Limit, port.Name)})
		}
	}
	return list
}
