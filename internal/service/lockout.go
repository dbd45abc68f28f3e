package service

import (
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// shutsOut tells whether changes leave the rules enabled without proof that an administrator gets in.
func shutsOut(view *fsm.State, who access.Claim, changes []access.Change) bool {
	if len(changes) == 0 {
		return false // as with nearly all commands
	}
	next, why, _ := view.Access().With(view.Time(), changes)
	if why != access.None || !next.Enabled {
		return false // or the state says why not
	}
	claims := []access.Claim{who}
	for _, c := range changes {
		if c.Verb == access.AddToken {
			claims = append(claims, access.Claim{Token: c.Token.Hash})
		}
	}
	return !slices.ContainsFunc(claims, func(c access.Claim) bool { return administers(next, view.Time(), c) })
}

// takesLastWayIn tells whether changes take the caller's right to administer and leave no token with that right. Who has certificates isn't known.
func takesLastWayIn(view *fsm.State, who access.Claim, changes []access.Change) bool {
	if !shutsOut(view, who, changes) {
		return false
	}
	next, _, _ := view.Access().With(view.Time(), changes)
	return !slices.ContainsFunc(next.Tokens, func(t access.Token) bool { return administers(next, view.Time(), access.Claim{Token: t.Hash}) })
}

func administers(rules *access.Rules, now uint64, who access.Claim) bool {
	u, ok := rules.Who(who, now)
	return ok && rules.May(u, access.Need{Right: access.Administer})
}

// admitInTurn is admit, but lets one removal of a user or token be on its way at a time: two would each count on what the other takes away. Unless it
// refuses, the reply that it returns must be called.
func (q *requests) admitInTurn(who access.Claim, c *fsm.Command, reply func(*kvoncev1.Response)) (func(*kvoncev1.Response), error) {
	removes := func(c access.Change) bool { return c.Verb == access.RemoveToken || c.Verb == access.RemoveUser }
	if err := q.admit(who, c); err != nil || !slices.ContainsFunc(c.Access, removes) {
		return reply, err
	}
	if !q.removing.CompareAndSwap(false, true) {
		return nil, fmt.Errorf("another user or token is being deleted: %w", replica.ErrBusy)
	}
	if err := q.admit(who, c); err != nil { // the one before may just have ended
		q.removing.Store(false)
		return nil, err
	}
	return func(out *kvoncev1.Response) { q.removing.Store(false); reply(out) }, nil
}
