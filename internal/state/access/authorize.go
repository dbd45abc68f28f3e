package access

import (
	"fmt"
	"strings"
)

// Need is a permission that a request requires, for one name or for a range of names.
type Need struct {
	Permission Permission
	Space      Space
	Name       string
	// Range reports that the permission is required for the names in [Name, End). An empty End
	// means no upper bound.
	Range bool
	End   string
	// Operators reports that the Operate permission also satisfies this requirement.
	Operators bool
}

// String describes the permission and its resource, for example: the write permission for key "a".
func (n Need) String() string {
	if n.Space == 0 {
		return fmt.Sprintf("the %v permission", n.Permission)
	}
	return fmt.Sprintf("the %v permission for %s", n.Permission, n.resource())
}

func (n Need) resource() string {
	switch {
	case n.Space == Messages && (n.Range || n.Name == ""):
		return "the messages of all consumers"
	case n.Space == Messages:
		return "the messages of consumer " + quote(n.Name)
	case !n.Range:
		return "key " + quote(n.Name)
	case n.End != "":
		return fmt.Sprintf("the key range [%s, %s)", quote(n.Name), quote(n.End))
	case n.Name != "":
		return "all keys from " + quote(n.Name)
	}
	return "all keys"
}

// maxQuoted is the maximum number of bytes of a name that an error message quotes.
const maxQuoted = 64

func quote(name string) string {
	if len(name) > maxQuoted {
		name = name[:maxQuoted] + "..."
	}
	return `"` + strings.ToValidUTF8(name, "?") + `"`
}

// May reports whether a user has the required permission.
func (r *Rules) May(u *User, n Need) bool {
	for _, name := range u.Roles {
		i, ok := find(r.Roles, name)
		if !ok {
			continue
		}
		for j := range r.Roles[i].Grants {
			if r.Roles[i].Grants[j].covers(n) {
				return true
			}
		}
	}
	return false
}

func (g *Grant) covers(n Need) bool {
	switch {
	case g.Permission == Administer:
		return true
	case n.Permission == Monitor:
		return g.Permission == Monitor || g.Permission == Operate
	case g.Permission == Monitor:
		return false
	case g.Permission == Operate:
		// Operators must be able to read messages in order to resolve them.
		return n.Permission == Operate || n.Operators || (n.Permission == Read && n.Space == Messages)
	case g.Permission < n.Permission || g.Space != n.Space:
		return false
	case n.Range:
		return g.Beginning && strings.HasPrefix(n.Name, g.Name) && withinPrefix(n.End, g.Name)
	case g.Beginning:
		return strings.HasPrefix(n.Name, g.Name)
	}
	return n.Name == g.Name
}

// withinPrefix reports whether every name in a range has the given prefix. It assumes that the
// start of the range has the prefix. The end of the range is exclusive.
func withinPrefix(end, prefix string) bool {
	for prefix != "" && prefix[len(prefix)-1] == 0xff {
		prefix = prefix[:len(prefix)-1]
	}
	if prefix == "" {
		return true // no name sorts after all the names that have this prefix
	}
	last := len(prefix) - 1
	return end != "" && end <= prefix[:last]+string([]byte{prefix[last] + 1})
}

// DataGrants returns the grants for keys and messages in a user's roles. Each allows reading.
func (r *Rules) DataGrants(user string) (grants []Grant) {
	u, ok := find(r.Users, user)
	if !ok {
		return nil
	}
	for _, name := range r.Users[u].Roles {
		i, ok := find(r.Roles, name)
		if !ok {
			continue
		}
		for _, g := range r.Roles[i].Grants {
			if g.Space != 0 {
				grants = append(grants, g)
			}
		}
	}
	return grants
}
