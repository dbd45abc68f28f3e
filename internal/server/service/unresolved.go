package service

import (
	"cmp"
	"context"
	"strings"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Waiting describes a message that needs an operator's decision.
type Waiting struct {
	Consumer, Message string
	// Reason is a human-readable explanation of why the message was dead-lettered. It is empty for
	// an uncertain message.
	Reason string
}

// Waiting returns up to limit messages that need an operator's decision, with uncertain messages
// first. It omits dead letters that were retried, replaced or redriven. A caller without the
// operate permission gets no messages.
func (s *Service) Waiting(ctx context.Context, limit int) []Waiting {
	if k := s.loadedReplica(); k != nil && s.authorizeCluster(ctx, access.Operate) == nil {
		return waitingIn(k.View().Inbox(), limit)
	}
	return nil
}

func waitingIn(box *inbox.Inbox, limit int) []Waiting {
	var uncertain, dead []Waiting
	if n := box.Stats(); n.Uncertain+n.WaitingLetters == 0 {
		return nil
	}
	box.Consumers(consumerOf(nil), func(c *inbox.Consumer) bool {
		box.List(c.ConsumerKey, inbox.Uncertain, inbox.Place{}, func(r *inbox.Record) bool {
			uncertain = append(uncertain, Waiting{Consumer: c.Name, Message: r.Message})
			return len(uncertain) < limit
		})
		box.Letters(c.ConsumerKey, "", "", func(d *inbox.DeadLetter) bool {
			if d.Waiting() && len(dead) < limit {
				dead = append(dead, Waiting{c.Name, d.Message, cmp.Or(d.Text, strings.ToLower(kvoncev1.DeadLetter_Reason(d.Reason).String()))})
			}
			return len(dead) < limit
		})
		return len(uncertain) < limit
	})
	list := append(uncertain, dead...)
	return list[:min(limit, len(list))]
}
