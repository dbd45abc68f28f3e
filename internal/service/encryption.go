package service

import (
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

func (s *Service) exposed() bool { return s.self.Exposed != nil && s.self.Exposed() }

func (s *Service) certificateEnd() time.Time {
	if s.self.CertificateEnd == nil {
		return time.Time{}
	}
	return s.self.CertificateEnd()
}

// cutsOff refuses a change of the settings after which nobody would talk with some of the members: plain text would be refused, and they
// have no certificate. Only the leader has heard of them all.
func (q *requests) cutsOff(c *fsm.Command) error {
	if !slices.Contains(c.Changes, fsm.Change{Setting: fsm.RequireTLS, Value: 1}) {
		return nil
	}
	if q.replica.View().Settings()[fsm.RequireTLS] == 1 {
		return nil
	}
	var members []string
	for _, s := range q.replica.Members().Servers {
		members = append(members, string(s.ID))
	}
	if list := q.remotes.Uncertified(members); len(list) > 0 {
		return invalid("require_tls", "can't be 1 yet, it would cut off nodes of which no certificate is known: %s; start them with --tls-cert, or remove them",
			strings.Join(list, ", "))
	}
	return nil
}
