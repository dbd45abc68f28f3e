package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var roleCommand = group("role", "Manage roles and their permissions.",
	"kvclient role set shop --read 'config/*' --write 'orders/*' --write-messages debits\n", roleCommands)

var roleCommands = []*command{roleSetCommand, {
	name: "role list", summary: "List roles and their permissions (the RIGHTS column).",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.listRoles(ctx) }),
}, {
	name: "role delete", args: "NAME", summary: "Delete a role and remove it from its users.", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error {
		return a.changeAccess(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveRole{RemoveRole: args[0]}})
	}),
}}

var roleSetCommand = &command{
	name: "role set", args: "NAME", summary: "Create a role, or replace all its permissions.", minArgs: 1, maxArgs: 1,
	details: "A pattern is a name, or a prefix followed by *. Flags that take a pattern can be repeated.\n" +
		"'orders/*' matches every key under orders/, but 'orders/' matches only that one key.",
	examples: "kvclient role set shop --read 'config/*' --write 'orders/*' --write-messages debits\nkvclient role set oncall --operate\n",
	prepare: func(fs *pflag.FlagSet) runner {
		kinds := []struct {
			flag, usage string
			permission  kvoncev1.Grant_Right
			space       kvoncev1.Grant_Space
			names       *[]string
		}{
			{"read", "read keys that match this `pattern`, such as 'config/*'", kvoncev1.Grant_READ, kvoncev1.Grant_KEYS, nil},
			{"write", "read and write keys that match this `pattern`", kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, nil},
			{"read-messages", "read messages of consumers that match this `pattern`", kvoncev1.Grant_READ, kvoncev1.Grant_MESSAGES, nil},
			{"write-messages", "read and process messages, set retention and discard dead letters " +
				"of consumers that match this `pattern`", kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES, nil},
		}
		for i, k := range kinds {
			kinds[i].names = fs.StringArray(k.flag, nil, k.usage)
		}
		clusterGrants := clusterGrantFlags(fs)
		return func(ctx context.Context, a *app, args []string) error {
			role := &kvoncev1.Role{Name: args[0]}
			for _, k := range kinds {
				for _, name := range *k.names {
					if name == "" {
						return usagef("--%s is empty; use '*' to match everything", k.flag)
					}
					text, isPrefix := strings.CutSuffix(name, "*")
					role.Grants = append(role.Grants, &kvoncev1.Grant{Right: k.permission, Space: k.space, Name: []byte(text), Beginning: isPrefix})
				}
			}
			role.Grants = append(role.Grants, clusterGrants()...)
			return a.changeAccess(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}})
		}
	},
}

// clusterGrantFlags defines the flags for cluster-wide permissions. The returned function lists the
// permissions whose flags were set.
func clusterGrantFlags(fs *pflag.FlagSet) func() []*kvoncev1.Grant {
	flags := []struct {
		permission access.Permission
		given      *bool
	}{
		{access.Monitor, fs.Bool("monitor", false, "read metrics, status, clients and settings")},
		{access.Operate, fs.Bool("operate", false, "monitor, save backups (all data), and manage all consumers and messages")},
		{access.Administer, fs.Bool("administer", false, "full access, including changes to members, settings and users")},
	}
	return func() (grants []*kvoncev1.Grant) {
		for _, f := range flags {
			if *f.given {
				grants = append(grants, &kvoncev1.Grant{Right: kvoncev1.Grant_Right(f.permission)})
			}
		}
		return grants
	}
}

var userCommand = group("user", "Manage users and their roles.",
	"kvclient user set anna shop oncall\n", userCommands)

var userCommands = []*command{{
	name: "user set", args: "NAME [ROLE ...]", summary: "Create a user, or replace all its roles.", minArgs: 1, maxArgs: -1,
	details: "A user authenticates with a token, or with a client certificate whose common name is NAME.",
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error {
		return a.changeAccess(ctx, setUser(args[0], args[1:]...))
	}),
}, {
	name: "user list", summary: "List users and their roles.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.listUsers(ctx) }),
}, {
	name: "user delete", args: "NAME", summary: "Delete a user and revoke its tokens.", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error {
		return a.changeAccess(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveUser{RemoveUser: args[0]}})
	}),
}}

var tokenCommand = group("token", "Manage authentication tokens.",
	"kvclient token create anna --ttl 30d --save-token anna.token\n", tokenCommands)

var tokenCommands = []*command{{
	name: "token create", args: "USER", summary: "Create a token for a user.", minArgs: 1, maxArgs: 1,
	details: "The token is shown only once; the cluster stores only its hash.",
	prepare: func(fs *pflag.FlagSet) runner {
		ttl := fs.Duration("ttl", 0, "expire the token after this much cluster time; 0 for never")
		file := fs.String("save-token", "", "save the token to this new `file` instead of printing it")
		return func(ctx context.Context, a *app, args []string) error {
			if *ttl < 0 || (*ttl > 0 && *ttl < time.Millisecond) {
				return usagef("--ttl is %v, must be 0 or at least 1ms", *ttl)
			}
			token, add := newToken(args[0], *ttl)
			return a.issueToken(ctx, token, args[0], *file, add)
		}
	},
}, {
	name: "token list", summary: "List tokens by ID (the start of the token's hash).",
	details: "LASTS is the cluster time left until the token expires.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.listTokens(ctx) }),
}, {
	name: "token delete", args: "ID", summary: "Revoke a token by the ID that 'token list' shows.", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error { return a.deleteToken(ctx, args[0]) }),
}}

func setAuthEnabled(on bool) *kvoncev1.AccessChange {
	return &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: on}}
}

func setUser(name string, roles ...string) *kvoncev1.AccessChange {
	return &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: roles}}}
}

func newToken(user string, ttl time.Duration) (token string, add *kvoncev1.AccessChange) {
	token, hash := client.NewToken()
	return token, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{
		AddToken: &kvoncev1.Token{User: user, Hash: hash, TtlMs: uint64(ttl.Milliseconds())}}}
}

// changeAccess applies changes to the access rules and prints the result.
func (a *app) changeAccess(ctx context.Context, changes ...*kvoncev1.AccessChange) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return a.changeAccessWith(ctx, c, changes...) })
}

func (a *app) changeAccessWith(ctx context.Context, c *client.Client, changes ...*kvoncev1.AccessChange) error {
	m, err := c.ChangeAccess(ctx, changes...)
	if err != nil {
		return err
	}
	return a.printResult("OK\n", fields{}, m)
}

// withAccessRules fetches the users, roles and tokens and passes them to the show callback.
func (a *app) withAccessRules(ctx context.Context, show func(*kvoncev1.Access) error) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		rules, err := c.Access(ctx)
		if err != nil {
			return err
		}
		if !rules.GetEnabled() {
			a.hint("authentication is disabled, so permissions are not enforced; see 'kvclient help auth'")
		}
		return show(rules)
	})
}

func (a *app) listRoles(ctx context.Context) error {
	return a.withAccessRules(ctx, func(rules *kvoncev1.Access) error {
		list, rows := []fields{}, [][]string{}
		for _, r := range rules.GetRoles() {
			permissions := []string{}
			for _, g := range r.GetGrants() {
				permissions = append(permissions, grantText(g))
			}
			list = append(list, fields{"name": r.GetName(), "rights": permissions})
			rows = append(rows, []string{quoted(r.GetName()), strings.Join(permissions, " ")})
		}
		return a.printList("roles", list, "NAME RIGHTS", rows)
	})
}

// grantText formats a grant in the syntax of the "role set" flag that creates it.
func grantText(g *kvoncev1.Grant) string {
	permission := strings.ToLower(g.GetRight().String())
	if g.GetSpace() == kvoncev1.Grant_SPACE_UNSPECIFIED {
		return permission
	}
	if g.GetSpace() == kvoncev1.Grant_MESSAGES {
		permission += "-messages"
	}
	name := string(g.GetName())
	if g.GetBeginning() {
		name += "*"
	}
	return permission + "=" + quoted(name)
}

func (a *app) listUsers(ctx context.Context) error {
	return a.withAccessRules(ctx, func(rules *kvoncev1.Access) error {
		list, rows := []fields{}, [][]string{}
		for _, u := range rules.GetUsers() {
			list = append(list, fields{"name": u.GetName(), "roles": slices.Concat([]string{}, u.GetRoles())})
			rows = append(rows, []string{quoted(u.GetName()), strings.Join(u.GetRoles(), " ")})
		}
		return a.printList("users", list, "NAME ROLES", rows)
	})
}

func (a *app) listTokens(ctx context.Context) error {
	return a.withAccessRules(ctx, func(rules *kvoncev1.Access) error {
		list, rows := []fields{}, [][]string{}
		for _, t := range rules.GetTokens() {
			f, left := fields{"id": access.Hash(t.GetHash()).ID(), "user": t.GetUser()}, "forever"
			if t.GetTtlMs() > 0 {
				f["ttl_ms"], left = t.GetTtlMs(), ms(t.GetTtlMs())
			}
			list = append(list, f)
			rows = append(rows, []string{access.Hash(t.GetHash()).ID(), quoted(t.GetUser()), left})
		}
		return a.printList("tokens", list, "ID USER LASTS", rows)
	})
}

// deleteToken revokes the token whose hash starts with id. Exactly one token must match.
func (a *app) deleteToken(ctx context.Context, id string) error {
	prefix, err := hex.DecodeString(strings.ToLower(strings.TrimSpace(id)))
	if err != nil || len(prefix) == 0 {
		return usagef("%q is not a token ID; see 'kvclient token list'", id)
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		rules, err := c.Access(ctx)
		if err != nil {
			return err
		}
		found := slices.DeleteFunc(rules.GetTokens(), func(t *kvoncev1.Token) bool { return !bytes.HasPrefix(t.GetHash(), prefix) })
		if len(found) != 1 {
			return failure("token delete", client.CodeNotFound, client.NotApplied, "%d tokens match the ID %s; see 'kvclient token list'", len(found), id)
		}
		return a.changeAccessWith(ctx, c, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: found[0].GetHash()}})
	})
}
