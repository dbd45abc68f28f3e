package service

import (
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/access"
)

// checkLockout rejects access changes that would leave no administrator with known credentials.
// Certificates other than the caller's do not count, because the cluster cannot know who holds a
// certificate.
func checkLockout(view *fsm.State, creds access.Credentials, changes []access.Change) error {
	if len(changes) == 0 {
		return nil // the common case
	}
	next, reason, _ := view.Access().With(view.Time(), changes)
	if reason != access.None || !next.Enabled {
		return nil // no lockout is possible, or the state machine rejects the change
	}
	isAdmin := func(c access.Credentials) bool {
		u, ok := next.UserOf(c, view.Time())
		return ok && next.May(u, access.Need{Permission: access.Administer})
	}
	isAdminToken := func(t access.Token) bool { return isAdmin(access.Credentials{Token: t.Hash}) }
	addsAdminToken := func(c access.Change) bool { return c.Verb == access.AddToken && isAdminToken(c.Token) }
	switch {
	case isAdmin(creds), slices.ContainsFunc(changes, addsAdminToken):
		return nil
	case !view.Access().Enabled:
		return invalid("enabling authentication", "would lock you out; use an administrator's token or certificate, "+
			"or create an administrator token in the same request")
	case !slices.ContainsFunc(next.Tokens, isAdminToken):
		return invalid("this change", "could lock out all administrators; create another administrator token first")
	}
	return nil
}
