package access

import (
	"slices"
)

// Size limits for the access rules.
const (
	// maxName is the maximum length of a user or role name, in bytes.
	maxName = 256
	// MaxGranted is the maximum length of a key or consumer name in a grant, in bytes.
	MaxGranted = 4096
	// maxItems is the maximum number of roles, users or tokens. Each type is counted separately.
	maxItems = 10_000
	// MaxParts is the maximum number of grants per role, roles per user and changes per request.
	MaxParts = 1000
	// maxBytes limits the total encoded size of the rules, because the rules must fit in one
	// snapshot record and in one response, and because every change copies them.
	maxBytes = 8 << 20
	// maxTTL is the maximum TTL of a token, in milliseconds (100 years).
	maxTTL = 100 * 365 * 24 * 3600 * 1000
)

// Verb is the type of a change. Its values are part of the log format.
type Verb uint8

// The types of change.
const (
	SetRole     Verb = 1 // creates or replaces a role
	RemoveRole  Verb = 2 // also removes the role from all users
	SetUser     Verb = 3 // creates or replaces a user
	RemoveUser  Verb = 4 // also removes the user's tokens
	AddToken    Verb = 5
	RemoveToken Verb = 6
	Enable      Verb = 7
	Disable     Verb = 8
	numVerbs    Verb = 9
)

// Change is a single change to the rules. Fields that its Verb does not use are zero.
type Change struct {
	Verb Verb
	Role Role // RemoveRole uses only the name
	User User // RemoveUser uses only the name
	// Token is the token to add or remove. In a change, Token.End holds a TTL in milliseconds, not
	// an expiry time. RemoveToken uses only the hash.
	Token Token
}

// Reason explains why a change was rejected.
type Reason uint8

// The reasons for rejecting a change.
const (
	None Reason = iota
	// Invalid means that a name or grant is empty, too long or not valid UTF-8.
	Invalid
	// Unknown means that a role, user or token does not exist.
	Unknown
	// Full means that the change would exceed maxItems or maxBytes.
	Full
	// NoAdministrator means that the change would leave no user with the Administer permission.
	NoAdministrator
)

// With returns the rules that result from applying the changes at the given cluster time, or the
// reason why a change was rejected. The third result names what was rejected. That text is stored
// in replicated responses, so its wording must never change.
func (r *Rules) With(now uint64, changes []Change) (next *Rules, reason Reason, about string) {
	if len(changes) > MaxParts {
		return nil, Invalid, "changes of rights"
	}
	x := *r
	// Copy the lists once for the whole batch of changes.
	x.Roles, x.Users, x.Tokens = slices.Clone(r.Roles), slices.Clone(r.Users), slices.Clone(r.Tokens)
	for i := range changes {
		if reason, about := x.change(now, &changes[i]); reason != None {
			return nil, reason, about
		}
	}
	if x.Enabled && !x.hasAdministrator() {
		return nil, NoAdministrator, "user"
	}
	if len(x.Append(nil)) > maxBytes {
		return nil, Full, "rights"
	}
	return x.updateNextExpiry(), None, ""
}

func (r *Rules) change(now uint64, c *Change) (Reason, string) {
	if c.Check() != nil {
		return Invalid, "change of rights"
	}
	switch c.Verb {
	case SetRole:
		return r.setRole(c.Role)
	case RemoveRole:
		return r.removeRole(c.Role.Name)
	case SetUser:
		return r.setUser(c.User)
	case RemoveUser:
		return r.removeUser(c.User.Name)
	case AddToken:
		return r.addToken(now, c.Token)
	case RemoveToken:
		i, ok := find(r.Tokens, string(c.Token.Hash))
		if !ok {
			return Unknown, "token"
		}
		r.Tokens = slices.Delete(r.Tokens, i, i+1)
	case Enable, Disable:
		r.Enabled = c.Verb == Enable
	}
	return None, ""
}

func (r *Rules) setRole(role Role) (Reason, string) {
	r.Roles = put(r.Roles, role)
	return checkItemLimit(len(r.Roles), "role")
}

func (r *Rules) removeRole(name string) (Reason, string) {
	i, ok := find(r.Roles, name)
	if !ok {
		return Unknown, "role"
	}
	r.Roles = slices.Delete(r.Roles, i, i+1)
	for i, u := range r.Users {
		if slices.Contains(u.Roles, name) {
			r.Users[i].Roles = without(u.Roles, func(role *string) bool { return *role == name })
		}
	}
	return None, ""
}

func (r *Rules) setUser(u User) (Reason, string) {
	for _, name := range u.Roles {
		if _, ok := find(r.Roles, name); !ok {
			return Unknown, "role"
		}
	}
	r.Users = put(r.Users, u)
	return checkItemLimit(len(r.Users), "user")
}

func (r *Rules) removeUser(name string) (Reason, string) {
	i, ok := find(r.Users, name)
	if !ok {
		return Unknown, "user"
	}
	r.Users = slices.Delete(r.Users, i, i+1)
	r.Tokens = slices.DeleteFunc(r.Tokens, func(t Token) bool { return t.User == name })
	return None, ""
}

func (r *Rules) addToken(now uint64, t Token) (Reason, string) {
	if _, ok := find(r.Users, t.User); !ok {
		return Unknown, "user"
	}
	if t.End > 0 {
		t.End += now
	}
	r.Tokens = put(r.Tokens, t)
	return checkItemLimit(len(r.Tokens), "token")
}

func checkItemLimit(n int, about string) (Reason, string) {
	if n > maxItems {
		return Full, about
	}
	return None, ""
}

// hasAdministrator reports whether at least one user has the Administer permission.
func (r *Rules) hasAdministrator() bool {
	return slices.ContainsFunc(r.Users, func(u User) bool { return r.May(&u, Need{Permission: Administer}) })
}
