package access

import (
	"fmt"
	"unicode/utf8"
)

// Check validates a change independently of the current rules.
func (c *Change) Check() error {
	switch c.Verb {
	case SetRole:
		return c.Role.check()
	case SetUser:
		return c.User.check()
	case RemoveRole:
		return checkName("role", c.Role.Name)
	case RemoveUser:
		return checkName("user", c.User.Name)
	case AddToken, RemoveToken:
		return c.Token.check()
	}
	return nil
}

func (r *Role) check() error {
	if len(r.Grants) > MaxParts {
		return fmt.Errorf("role %.256q has %d grants; the limit is %d", r.Name, len(r.Grants), MaxParts)
	}
	for i := range r.Grants {
		if err := r.Grants[i].check(); err != nil {
			return err
		}
	}
	return checkName("role", r.Name)
}

// check validates a grant. It rejects an empty name, which is probably a mistake, but accepts an
// empty prefix, which matches everything.
func (g *Grant) check() error {
	switch {
	case g.Permission < Read || g.Permission > Monitor:
		return fmt.Errorf("unknown permission")
	case g.Permission >= Operate && (g.Space != 0 || g.Name != "" || g.Beginning):
		return fmt.Errorf("the %v permission is cluster-wide and cannot be limited to keys or consumers", g.Permission)
	case g.Permission < Operate && g.Space != Keys && g.Space != Messages:
		return fmt.Errorf("the %v permission must specify keys or messages", g.Permission)
	case g.Permission < Operate && g.Name == "" && !g.Beginning:
		return fmt.Errorf("the %v permission has an empty name; use an empty prefix to match everything", g.Permission)
	case len(g.Name) > MaxGranted:
		return fmt.Errorf("a name of %d bytes in the %v permission exceeds the limit of %d", len(g.Name), g.Permission, MaxGranted)
	}
	return nil
}

func (u *User) check() error {
	if len(u.Roles) > MaxParts {
		return fmt.Errorf("user %.256q has %d roles; the limit is %d", u.Name, len(u.Roles), MaxParts)
	}
	return checkName("user", u.Name)
}

func (t *Token) check() error {
	if len(t.Hash) != hashBytes {
		return fmt.Errorf("the token hash has %d bytes, must have %d", len(t.Hash), hashBytes)
	}
	if t.End > maxTTL {
		return fmt.Errorf("the token TTL exceeds the limit of %d ms", uint64(maxTTL))
	}
	return nil
}

func checkName(kind, name string) error {
	if name == "" || len(name) > maxName || !utf8.ValidString(name) {
		return fmt.Errorf("%s name %.256q must be 1 to %d bytes of UTF-8", kind, name, maxName)
	}
	return nil
}
