package service

import (
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func accessChangesOf(m *kvoncev1.ChangeAccess) (changes []access.Change, err error) {
	if n := len(m.GetChanges()); n > access.MaxParts {
		return nil, invalid("the request", "has %d access changes; the limit is %d", n, access.MaxParts)
	}
	for _, x := range m.GetChanges() {
		var c access.Change
		switch k := x.GetKind().(type) {
		case *kvoncev1.AccessChange_SetRole:
			if err := checkGrantEnums(k.SetRole); err != nil {
				return nil, err
			}
			c.Verb, c.Role = access.SetRole, roleOf(k.SetRole)
		case *kvoncev1.AccessChange_RemoveRole:
			c.Verb, c.Role.Name = access.RemoveRole, k.RemoveRole
		case *kvoncev1.AccessChange_SetUser:
			c.Verb, c.User = access.SetUser, access.User{Name: k.SetUser.GetName(), Roles: k.SetUser.GetRoles()}
		case *kvoncev1.AccessChange_RemoveUser:
			c.Verb, c.User.Name = access.RemoveUser, k.RemoveUser
		case *kvoncev1.AccessChange_AddToken:
			t := k.AddToken
			c.Verb, c.Token = access.AddToken, access.Token{Hash: access.Hash(t.GetHash()), User: t.GetUser(), End: t.GetTtlMs()}
		case *kvoncev1.AccessChange_RemoveToken:
			c.Verb, c.Token.Hash = access.RemoveToken, access.Hash(k.RemoveToken)
		case *kvoncev1.AccessChange_Enable:
			if c.Verb = access.Disable; k.Enable {
				c.Verb = access.Enable
			}
		default:
			return nil, missingOrUnknownKind("access change", x)
		}
		if err := c.Check(); err != nil {
			return nil, &invalidError{"invalid access change:", err.Error()}
		}
		changes = append(changes, c)
	}
	if len(changes) == 0 {
		return nil, invalid("the request", "has no access changes")
	}
	return changes, nil
}

func checkGrantEnums(m *kvoncev1.Role) error {
	for _, g := range m.GetGrants() {
		if err := checkEnum("grant.right", g.GetRight()); err != nil {
			return err
		}
		if err := checkEnum("grant.space", g.GetSpace()); err != nil {
			return err
		}
	}
	return nil
}

// roleOf converts a role from its wire form. A test checks that the enum values for permissions and
// namespaces match.
func roleOf(m *kvoncev1.Role) access.Role {
	r := access.Role{Name: m.GetName()}
	for _, g := range m.GetGrants() {
		r.Grants = append(r.Grants, access.Grant{Permission: access.Permission(min(uint32(g.GetRight()), 255)), Space: access.Space(min(uint32(g.GetSpace()), 255)), Name: string(g.GetName()), Beginning: g.GetBeginning()})
	}
	return r
}

func accessTo(r *access.Rules, now uint64) *kvoncev1.Access {
	out := &kvoncev1.Access{Enabled: r.Enabled}
	for _, role := range r.Roles {
		x := &kvoncev1.Role{Name: role.Name}
		for _, g := range role.Grants {
			x.Grants = append(x.Grants, &kvoncev1.Grant{Right: kvoncev1.Grant_Right(g.Permission), Space: kvoncev1.Grant_Space(g.Space), Name: []byte(g.Name), Beginning: g.Beginning})
		}
		out.Roles = append(out.Roles, x)
	}
	for _, u := range r.Users {
		out.Users = append(out.Users, &kvoncev1.User{Name: u.Name, Roles: u.Roles})
	}
	for _, t := range r.Tokens {
		x := &kvoncev1.Token{Hash: []byte(t.Hash), User: t.User}
		if t.End > 0 {
			x.TtlMs = max(t.End, now+1) - now
		}
		out.Tokens = append(out.Tokens, x)
	}
	return out
}
