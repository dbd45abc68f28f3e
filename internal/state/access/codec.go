package access

import (
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Append appends the canonical encoding of the rules to b.
func (r *Rules) Append(b []byte) []byte {
	b = canon.AppendBool(b, r.Enabled)
	b = canon.AppendList(b, r.Roles, (*Role).append)
	b = canon.AppendList(b, r.Users, (*User).append)
	return canon.AppendList(b, r.Tokens, (*Token).append)
}

// Decode reads rules in their canonical encoding.
func Decode(in *canon.Reader) *Rules {
	r := &Rules{Enabled: in.Bool(), Roles: canon.ReadList(in, maxItems, decodeRole), Users: canon.ReadList(in, maxItems, decodeUser), Tokens: canon.ReadList(in, maxItems, decodeToken)}
	if !inOrder(r.Roles) || !inOrder(r.Users) || !inOrder(r.Tokens) {
		in.Fail(canon.ErrNotCanonical)
	}
	return r.updateNextExpiry()
}

// Append appends the canonical encoding of the change to b.
func (c *Change) Append(b []byte) []byte {
	b = append(b, byte(c.Verb))
	switch c.Verb {
	case SetRole:
		return c.Role.append(b)
	case RemoveRole:
		return canon.AppendBytes(b, c.Role.Name)
	case SetUser:
		return c.User.append(b)
	case RemoveUser:
		return canon.AppendBytes(b, c.User.Name)
	case AddToken:
		return c.Token.append(b)
	case RemoveToken:
		return append(b, c.Token.Hash...)
	}
	return b
}

// DecodeChange reads a change in its canonical encoding.
func DecodeChange(in *canon.Reader) (c Change) {
	c.Verb = Verb(in.Byte())
	switch c.Verb {
	case SetRole:
		c.Role = decodeRole(in)
	case RemoveRole:
		c.Role.Name = decodeName(in)
	case SetUser:
		c.User = decodeUser(in)
	case RemoveUser:
		c.User.Name = decodeName(in)
	case AddToken:
		c.Token = decodeToken(in)
	case RemoveToken:
		c.Token.Hash = Hash(in.Fixed(hashBytes))
	}
	if c.Verb < SetRole || c.Verb >= numVerbs {
		in.Fail(errors.New("unknown kind of access change"))
	}
	return c
}

func decodeName(in *canon.Reader) string { return string(in.Bytes(maxName)) }

func (r *Role) append(b []byte) []byte {
	return canon.AppendList(canon.AppendBytes(b, r.Name), r.Grants, (*Grant).append)
}

func decodeRole(in *canon.Reader) Role {
	return Role{decodeName(in), canon.ReadList(in, MaxParts, decodeGrant)}
}

func (g *Grant) append(b []byte) []byte {
	return canon.AppendBool(canon.AppendBytes(append(b, byte(g.Permission), byte(g.Space)), g.Name), g.Beginning)
}

func decodeGrant(in *canon.Reader) Grant {
	return Grant{Permission(in.Byte()), Space(in.Byte()), string(in.Bytes(MaxGranted)), in.Bool()}
}

func (u *User) append(b []byte) []byte {
	return canon.AppendList(canon.AppendBytes(b, u.Name), u.Roles, func(name *string, b []byte) []byte { return canon.AppendBytes(b, *name) })
}

func decodeUser(in *canon.Reader) User {
	return User{decodeName(in), canon.ReadList(in, MaxParts, decodeName)}
}

func (t *Token) append(b []byte) []byte {
	return canon.AppendUint(canon.AppendBytes(append(b, t.Hash...), t.User), t.End)
}

func decodeToken(in *canon.Reader) Token {
	return Token{Hash(in.Fixed(hashBytes)), decodeName(in), in.Uint()}
}

func inOrder[E any, P item[E]](list []E) bool {
	for i := 1; i < len(list); i++ {
		if P(&list[i-1]).id() >= P(&list[i]).id() {
			return false
		}
	}
	return true
}
