package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var authCommand = &command{
	name: "auth", args: "COMMAND ...", summary: "Have rights kept, or let everybody do everything again.", minArgs: 1, maxArgs: -1,
	examples: "export KVCLIENT_TOKEN=$(kvclient auth enable)\n",
	commands: authCommands, words: lastWords(authCommands), prepare: unknownOf("auth"),
}

var authCommands = []*command{authEnableCommand, {
	name: "auth disable", summary: "Let everybody do everything. Users, roles and tokens stay.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.change(ctx, enabled(false)) }),
}}

var authEnableCommand = &command{
	name: "auth enable", summary: "Have rights kept from now on. Without --token it makes an administrator first, and prints a token for it, once.",
	examples: "export KVCLIENT_TOKEN=$(kvclient auth enable)\n",
	prepare: func(fs *pflag.FlagSet) runner {
		name := fs.String("user", "root", "the administrator that is made")
		return func(ctx context.Context, a *app, _ []string) error {
			if a.identity != nil {
				return a.change(ctx, enabled(true))
			}
			token, hash := client.NewToken()
			return a.changeAndSay(ctx, token, *name, append(kvoncev1.NewAdministrator(*name, hash), enabled(true))...)
		}
	},
}

var roleCommand = &command{
	name: "role", args: "COMMAND ...", summary: "Say what a role may do.", minArgs: 1, maxArgs: -1,
	examples: "kvclient role set shop --read 'config/*' --write 'orders/*' --write-messages payments\n",
	commands: roleCommands, words: lastWords(roleCommands), prepare: unknownOf("role"),
}

var roleCommands = []*command{roleSetCommand, {
	name: "role list", summary: "List the roles with their rights.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.roles(ctx) }),
}, {
	name: "role delete", args: "NAME", summary: "Delete a role, and take it from its users.", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error {
		return a.change(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveRole{RemoveRole: args[0]}})
	}),
}}

var roleSetCommand = &command{
	name: "role set", args: "NAME", summary: "Make a role, or replace what it may do. NAMES* stands for all that begin so.", minArgs: 1, maxArgs: 1,
	examples: "kvclient role set shop --read 'config/*' --write 'orders/*' --write-messages payments\nkvclient role set oncall --operate\n",
	prepare: func(fs *pflag.FlagSet) runner {
		kinds := []struct {
			flag, usage string
			right       kvoncev1.Grant_Right
			space       kvoncev1.Grant_Space
			names       *[]string
		}{
			{"read", "read keys, such as 'config/*'; may be given several times, like the next ones", kvoncev1.Grant_READ, kvoncev1.Grant_KEYS, nil},
			{"write", "read and write keys", kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, nil},
			{"read-messages", "see the messages of a consumer", kvoncev1.Grant_READ, kvoncev1.Grant_MESSAGES, nil},
			{"write-messages", "work on the messages of a consumer", kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES, nil},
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
						return usagef("--%s is empty; '*' stands for all", k.flag)
					}
					text, beginning := strings.CutSuffix(name, "*")
					role.Grants = append(role.Grants, &kvoncev1.Grant{Right: k.right, Space: k.space, Name: []byte(text), Beginning: beginning})
				}
			}
			role.Grants = append(role.Grants, clusterGrants()...)
			return a.change(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}})
		}
	},
}

// clusterGrantFlags defines the flags for cluster-wide permissions. The function that it returns
// lists those that were given.
func clusterGrantFlags(fs *pflag.FlagSet) func() []*kvoncev1.Grant {
	flags := []struct {
		right access.Right
		given *bool
	}{
		{access.Monitor, fs.Bool("monitor", false, "read metrics, status, clients and settings")},
		{access.Operate, fs.Bool("operate", false, "monitor, save snapshots, declare retention, resolve and redrive messages")},
		{access.Administer, fs.Bool("administer", false, "change members, settings and users, and everything else")},
	}
	return func() (grants []*kvoncev1.Grant) {
		for _, f := range flags {
			if *f.given {
				grants = append(grants, &kvoncev1.Grant{Right: kvoncev1.Grant_Right(f.right)})
			}
		}
		return grants
	}
}

var userCommand = &command{
	name: "user", args: "COMMAND ...", summary: "Say who has which roles.", minArgs: 1, maxArgs: -1,
	examples: "kvclient user set anna shop oncall\n",
	commands: userCommands, words: lastWords(userCommands), prepare: unknownOf("user"),
}

var userCommands = []*command{{
	name: "user set", args: "NAME [ROLE ...]", summary: "Make a user, or replace its roles. A certificate with this name proves who it is, as a token does.", minArgs: 1, maxArgs: -1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error {
		return a.change(ctx, setUser(args[0], args[1:]...))
	}),
}, {
	name: "user list", summary: "List the users with their roles.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.users(ctx) }),
}, {
	name: "user delete", args: "NAME", summary: "Delete a user with its tokens.", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error {
		return a.change(ctx, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveUser{RemoveUser: args[0]}})
	}),
}}

var tokenCommand = &command{
	name: "token", args: "COMMAND ...", summary: "Make and delete the tokens by which users prove who they are.", minArgs: 1, maxArgs: -1,
	examples: "kvclient token create anna --ttl 720h\n",
	commands: tokenCommands, words: lastWords(tokenCommands), prepare: unknownOf("token"),
}

var tokenCommands = []*command{{
	name: "token create", args: "USER", summary: "Make a token and print it, once: the cluster keeps its hash alone.", minArgs: 1, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		ttl := fs.Duration("ttl", 0, "after how much cluster time it ends; 0 for never")
		return func(ctx context.Context, a *app, args []string) error {
			if *ttl < 0 || *ttl > 0 && *ttl < time.Millisecond {
				return usagef("--ttl is %v, must be 0 or at least 1ms", *ttl)
			}
			token, add := newToken(args[0], *ttl)
			return a.changeAndSay(ctx, token, args[0], add)
		}
	},
}, {
	name: "token list", summary: "List the tokens by the beginning of their hash.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.tokens(ctx) }),
}, {
	name: "token delete", args: "ID", summary: "Delete a token, named as in the list.", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error { return a.deleteToken(ctx, args[0]) }),
}}

func enabled(on bool) *kvoncev1.AccessChange {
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

// change changes the rules.
func (a *app) change(ctx context.Context, changes ...*kvoncev1.AccessChange) error {
	return a.with(ctx, func(ctx context.Context, c *client.Client) error { return a.changeThrough(ctx, c, changes...) })
}

func (a *app) changeThrough(ctx context.Context, c *client.Client, changes ...*kvoncev1.AccessChange) error {
	m, err := c.ChangeAccess(ctx, changes...)
	if err != nil {
		return err
	}
	return a.answer("OK\n", fields{}, m)
}

// changeAndSay changes the rules, and then prints a token that was made with that.
func (a *app) changeAndSay(ctx context.Context, token, user string, changes ...*kvoncev1.AccessChange) error {
	return a.with(ctx, func(ctx context.Context, c *client.Client) error {
		m, err := c.ChangeAccess(ctx, changes...)
		return a.say(token, user, m, err)
	})
}

// say prints a new token. It does so too when nobody knows whether the cluster has taken it: it may be the only one that lets anybody in.
func (a *app) say(token, user string, m client.Meta, err error) error {
	switch client.OutcomeOf(err) {
	case client.NotApplied:
		return err
	case client.Unknown:
		a.hint("this may be a token of %s, or not count: try it", user)
	default:
		a.hint("this is a token of %s, shown once; put it into KVCLIENT_TOKEN, or into a file for --token-file", user)
	}
	return errors.Join(err, a.answer(token+"\n", fields{"token": token, "id": access.HashOf(token).ID(), "user": user}, m))
}

// rules asks who may do what.
func (a *app) rules(ctx context.Context, show func(*kvoncev1.Access) error) error {
	return a.with(ctx, func(ctx context.Context, c *client.Client) error {
		rules, err := c.Access(ctx)
		if err != nil {
			return err
		}
		if !rules.GetEnabled() {
			a.hint("everybody may do everything: 'kvclient auth enable' changes that")
		}
		return show(rules)
	})
}

func (a *app) roles(ctx context.Context) error {
	return a.rules(ctx, func(rules *kvoncev1.Access) error {
		list, rows := []fields{}, [][]string{}
		for _, r := range rules.GetRoles() {
			rights := []string{}
			for _, g := range r.GetGrants() {
				rights = append(rights, grantText(g))
			}
			list = append(list, fields{"name": r.GetName(), "rights": rights})
			rows = append(rows, []string{quoted(r.GetName()), strings.Join(rights, " ")})
		}
		return a.show("roles", list, "NAME RIGHTS", rows)
	})
}

// grantText shows a grant as the flag that gives it.
func grantText(g *kvoncev1.Grant) string {
	right := strings.ToLower(g.GetRight().String())
	if g.GetSpace() == kvoncev1.Grant_SPACE_UNSPECIFIED {
		return right
	}
	if g.GetSpace() == kvoncev1.Grant_MESSAGES {
		right += "-messages"
	}
	name := string(g.GetName())
	if g.GetBeginning() {
		name += "*"
	}
	return right + "=" + quoted(name)
}

func (a *app) users(ctx context.Context) error {
	return a.rules(ctx, func(rules *kvoncev1.Access) error {
		list, rows := []fields{}, [][]string{}
		for _, u := range rules.GetUsers() {
			list = append(list, fields{"name": u.GetName(), "roles": slices.Concat([]string{}, u.GetRoles())})
			rows = append(rows, []string{quoted(u.GetName()), strings.Join(u.GetRoles(), " ")})
		}
		return a.show("users", list, "NAME ROLES", rows)
	})
}

func (a *app) tokens(ctx context.Context) error {
	return a.rules(ctx, func(rules *kvoncev1.Access) error {
		list, rows := []fields{}, [][]string{}
		for _, t := range rules.GetTokens() {
			f, left := fields{"id": access.Hash(t.GetHash()).ID(), "user": t.GetUser()}, "forever"
			if t.GetTtlMs() > 0 {
				f["ttl_ms"], left = t.GetTtlMs(), ms(t.GetTtlMs())
			}
			list = append(list, f)
			rows = append(rows, []string{access.Hash(t.GetHash()).ID(), quoted(t.GetUser()), left})
		}
		return a.show("tokens", list, "ID USER LASTS", rows)
	})
}

// deleteToken finds a token by the beginning of its hash, which must be that of one alone.
func (a *app) deleteToken(ctx context.Context, id string) error {
	beginning, err := hex.DecodeString(strings.ToLower(strings.TrimSpace(id)))
	if err != nil || len(beginning) == 0 {
		return usagef("%q isn't the id of a token; 'kvclient token list' shows them", id)
	}
	return a.with(ctx, func(ctx context.Context, c *client.Client) error {
		rules, err := c.Access(ctx)
		if err != nil {
			return err
		}
		found := slices.DeleteFunc(rules.GetTokens(), func(t *kvoncev1.Token) bool { return !bytes.HasPrefix(t.GetHash(), beginning) })
		if len(found) != 1 {
			return failure("token delete", client.CodeNotFound, client.NotApplied, "%d tokens have the id %s", len(found), id)
		}
		return a.changeThrough(ctx, c, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: found[0].GetHash()}})
	})
}
