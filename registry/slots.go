package registry

import "github.com/kvonce/kvonce/internal/state/cow"

// A client occupies either an ordinary slot, which counts against Limits.MaxClients and
// Limits.MaxUserClients, or a reserved slot, which counts against neither. Reserved slots are
// counted separately, so they stay available even if a limit is lowered below its usage.

// userSlots is the number of ordinary slots that one user's clients occupy.
type userSlots struct {
	user string
	used uint64 // at least 1
}

func newUserSlots() cow.Index[userSlots] {
	return cow.NewIndex(func(a, b userSlots) bool { return a.user < b.user })
}

// ordinarySlotsFull returns a rejection and true if no ordinary slot is free for the user.
func (r *Registry) ordinarySlotsFull(limits Limits, user string) (Decision, bool) {
	ordinarySlots := uint64(r.clients.Len()) - r.reservedSlots
	if ordinarySlots >= limits.MaxClients {
		return limitExceeded(ClientsFull, limits.MaxClients), true
	}
	if limits.MaxUserClients > 0 && r.slotsOf(user) >= limits.MaxUserClients {
		return limitExceeded(UserClientsFull, limits.MaxUserClients), true
	}
	return Decision{}, false
}

// slotsOf returns the number of ordinary slots that a user's clients occupy.
func (r *Registry) slotsOf(user string) uint64 {
	slots, _ := r.users.Get(userSlots{user: user})
	return slots.used
}

// occupySlot counts a client's slot as used.
func (r *Registry) occupySlot(client *Client) {
	if client.Reserved {
		r.reservedSlots++
		return
	}
	if client.User != "" {
		r.users.Add(userSlots{client.User, r.slotsOf(client.User) + 1}) // replaces the user's entry
	}
}

// freeSlot reverses occupySlot.
func (r *Registry) freeSlot(client *Client) {
	if client.Reserved {
		r.reservedSlots--
		return
	}
	used := r.slotsOf(client.User)
	switch {
	case used > 1:
		r.users.Add(userSlots{client.User, used - 1})
	case used == 1:
		r.users.Remove(userSlots{client.User, used})
	}
}

// LargestUser returns the user with the most clients, and their number. It does not count clients
// in reserved slots. The user is empty if no client has one.
func (r *Registry) LargestUser() (user string, clients uint64) {
	r.users.Ascend(userSlots{}, func(slots userSlots) bool {
		if slots.used > clients {
			user = slots.user
			clients = slots.used
		}
		return true
	})
	return user, clients
}
