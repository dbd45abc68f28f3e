package service

import (
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// checkLockout rejects access changes that would leave no administrator with known credentials.
// Certificates other than the caller's do not count, because the cluster cannot know who holds a
// certificate.
func checkLockout(view *fsm.State, claim access.Claim, changes []access.Change) error {
	if len(changes) == 0 {
		return nil // the common case
	}
	next, reason, _ := view.Access().With(view.Time(), changes)
	if reason != access.None || !next.Enabled {
		return nil // no lockout is possible, or the state machine rejects the change
	}
	isAdmin := func(c access.Claim) bool {
		u, ok := next.Who(c, view.Time())
		return ok && next.May(u, access.Need{Right: access.Administer})
	}
	isAdminToken := func(t access.Token) bool { return isAdmin(access.Claim{Token: t.Hash}) }
	addsAdminToken := func(c access.Change) bool { return c.Verb == access.AddToken && isAdminToken(c.Token) }
	switch {
	case isAdmin(claim), slices.ContainsFunc(changes, addsAdminToken):
		return nil
	case !view.Access().Enabled:
		return invalid("enabling authentication", "would lock you out; use an administrator's token or certificate, "+
			"or create an administrator token in the same request")
	case !slices.ContainsFunc(next.Tokens, isAdminToken):
		return invalid("this change", "could lock out all administrators; create another administrator token first")
	}
	return nil
}

// admitExclusively is like the admit method, but allows only one removal of a user or token to be
// in flight at a time. Two concurrent removals could each pass the lockout check by relying on
// credentials that the other removal deletes. If admitExclusively returns no error, the caller must
// call the returned reply function.
func (q *requestHandler) admitExclusively(claim access.Claim, c *fsm.Command, reply func(*kvoncev1.Response)) (func(*kvoncev1.Response), error) {
	removes := func(c access.Change) bool { return c.Verb == access.RemoveToken || c.Verb == access.RemoveUser }
	if err := q.admit(claim, c); err != nil || !slices.ContainsFunc(c.Access, removes) {
		return reply, err
	}
	if !q.removing.CompareAndSwap(false, true) {
		return nil, fmt.Errorf("another user or token is being deleted: %w", replica.ErrBusy)
	}
	if err := q.admit(claim, c); err != nil { // check again, because another removal may have just finished
		q.removing.Store(false)
		return nil, err
	}
	return func(out *kvoncev1.Response) { q.removing.Store(false); reply(out) }, nil
}
