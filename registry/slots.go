package registry

import "github.com/kvonce/kvonce/internal/state/cow"

// A client occupies either an ordinary slot, which counts against Limits.MaxClients and
// Limits.MaxUserClients, or a reserved slot, which counts against neither. Reserved slots are
// counted separately, so they stay available even if a limit is lowered below its usage.

// userSlots is the number of ordinary slots that one user's clients occupy.
type userSlots struct {
	user string
	used uint64
}

func newUserSlots() cow.Index[userSlots] {
	return cow.NewIndex(func(a, b userSlots) bool { return a.user < b.user })
}

// ordinarySlotsFull returns a rejection and true if no ordinary slot is free for the user.
func (r *Registry) ordinarySlotsFull(lim Limits, user string) (Decision, bool) {
	own, _ := r.users.Get(userSlots{user: user})
	switch {
	case uint64(r.clients.Len())-r.reserved >= lim.MaxClients:
		return Decision{Code: ClientsFull, Outcome: Refused, Limit: lim.MaxClients}, true
	case lim.MaxUserClients > 0 && own.used >= lim.MaxUserClients:
		return Decision{Code: UserClientsFull, Outcome: Refused, Limit: lim.MaxUserClients}, true
	}
	return Decision{}, false
}

// occupySlot counts a client's slot as used, and freeSlot reverses that.
func (r *Registry) occupySlot(c *Client) {
	if c.Reserved {
		r.reserved++
	} else if c.User != "" {
		own, _ := r.users.Get(userSlots{user: c.User})
		r.users.Add(userSlots{c.User, own.used + 1})
	}
}

func (r *Registry) freeSlot(c *Client) {
	if c.Reserved {
		r.reserved--
	} else if own, ok := r.users.Get(userSlots{user: c.User}); ok && own.used > 1 {
		r.users.Add(userSlots{c.User, own.used - 1})
	} else if ok {
		r.users.Remove(own)
	}
}

// LargestUser returns the user with the most clients, and their number. It does not count clients
// in reserved slots. The user is empty if no client has one.
func (r *Registry) LargestUser() (user string, clients uint64) {
	r.users.Ascend(userSlots{}, func(u userSlots) bool {
		if u.used > clients {
			user, clients = u.user, u.used
		}
		return true
	})
	return user, clients
}
