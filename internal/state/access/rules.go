// Package access implements authentication and role-based access control: users, roles, grants and
// tokens. The rules are part of the replicated state.
package access

import (
	"encoding/hex"
	"slices"
	"sort"
)

// Permission is a permission.
type Permission uint8

// The permissions. Their values are part of the log and snapshot formats.
const (
	// Read allows reading keys and inbox records.
	Read Permission = 1
	// Write allows writing keys and processing messages. It includes Read.
	Write Permission = 2
	// Operate allows taking snapshots, setting consumer retention, and resolving and redriving
	// messages. It includes Monitor.
	Operate Permission = 3
	// Administer allows managing members, settings and users. It includes all other permissions.
	Administer Permission = 4
	// Monitor is read-only access to metrics, status, clients and settings.
	Monitor Permission = 5
)

// String returns the name of the permission as it is written on the command line.
func (r Permission) String() string {
	return [...]string{"nothing", "read", "write", "operate", "administer", "monitor"}[min(r, Monitor+1)%(Monitor+1)]
}

// Space is the namespace that a grant applies to: keys or messages.
type Space uint8

// The namespaces. Monitor, Operate and Administer are cluster-wide and have no namespace.
const (
	Keys     Space = 1
	Messages Space = 2 // a grant for messages names a consumer
)

// Grant gives a permission to a role.
type Grant struct {
	Permission Permission
	Space      Space
	// Name is a key or a consumer name. If the Beginning field is true, Name is a prefix.
	Name      string
	Beginning bool
}

// String formats the grant like the kvclient flag that creates it, such as "write=orders/*".
func (g Grant) String() string {
	text := g.Permission.String()
	if g.Space == 0 {
		return text
	}
	if g.Space == Messages {
		text += "-messages"
	}
	if text += "=" + g.Name; g.Beginning {
		text += "*"
	}
	return text
}

// Role is a named set of grants.
type Role struct {
	Name   string
	Grants []Grant
}

// User is an identity that has the permissions granted by its roles.
type User struct {
	Name  string
	Roles []string
}

// Hash is the SHA-256 hash of a token. The cluster never stores the token itself.
type Hash string

// hashBytes is the length of a hash.
const hashBytes = 32

// ID returns the first bytes of the hash in hexadecimal. Users refer to a token by this ID.
func (h Hash) ID() string { return hex.EncodeToString([]byte(h[:min(len(h), 6)])) }

// Token is a bearer token that authenticates a user.
type Token struct {
	Hash Hash
	User string
	// End is the cluster time at which the token expires, in milliseconds. Zero means never.
	End uint64
}

// Rules holds all roles, users and tokens, sorted by name or hash. It is immutable: [Rules.With]
// returns a modified copy.
type Rules struct {
	// Enabled reports whether the rules are enforced. If not, every request is allowed.
	Enabled bool
	Roles   []Role
	Users   []User
	Tokens  []Token

	nextExpiry uint64 // earliest expiry of any token, or 0 if none expires
	// expired lists the most recently expired tokens, up to maxExpired, for use by Diagnose. The
	// list is not part of the digest or of snapshots, so it differs between nodes and must affect
	// only error messages.
	expired []Hash
}

const maxExpired = 1000

// Empty reports whether authentication is disabled and there are no roles, users or tokens.
func (r *Rules) Empty() bool { return !r.Enabled && len(r.Roles)+len(r.Users)+len(r.Tokens) == 0 }

func (r *Role) id() string  { return r.Name }
func (u *User) id() string  { return u.Name }
func (t *Token) id() string { return string(t.Hash) }

// item is a pointer to a role, user or token, each of which has a unique ID.
type item[E any] interface {
	*E
	id() string
}

func find[E any, P item[E]](list []E, name string) (int, bool) {
	i := sort.Search(len(list), func(i int) bool { return P(&list[i]).id() >= name })
	return i, i < len(list) && P(&list[i]).id() == name
}

// put inserts e into the sorted list, or replaces the element with the same ID. It modifies the
// list in place, so the caller must use only the returned slice.
func put[E any, P item[E]](list []E, e E) []E {
	i, found := find[E, P](list, P(&e).id())
	if found {
		list[i] = e
		return list
	}
	return slices.Insert(list, i, e)
}

// without returns a copy of the list that omits the elements for which the remove function returns
// true.
func without[E any](list []E, remove func(*E) bool) []E {
	return slices.DeleteFunc(slices.Clone(list), func(e E) bool { return remove(&e) })
}

// Due returns the cluster time at which the next token expires.
func (r *Rules) Due() (end uint64, ok bool) { return r.nextExpiry, r.nextExpiry > 0 }

// WithoutEnded returns a copy of the rules without the tokens that have expired by the given
// cluster time.
func (r *Rules) WithoutEnded(now uint64) *Rules {
	next := *r
	next.Tokens = without(r.Tokens, func(t *Token) bool { return t.expiredAt(now) })
	next.expired = slices.Clone(r.expired)
	for _, t := range r.Tokens {
		if t.expiredAt(now) {
			next.expired = append(next.expired, t.Hash)
		}
	}
	next.expired = next.expired[max(0, len(next.expired)-maxExpired):]
	return next.updateNextExpiry()
}

func (t *Token) expiredAt(now uint64) bool { return t.End > 0 && t.End <= now }

// updateNextExpiry recomputes nextExpiry for newly built rules and returns r.
func (r *Rules) updateNextExpiry() *Rules {
	r.nextExpiry = 0
	for _, t := range r.Tokens {
		if t.End > 0 && (r.nextExpiry == 0 || t.End < r.nextExpiry) {
			r.nextExpiry = t.End
		}
	}
	return r
}
