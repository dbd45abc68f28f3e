package main

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const authExamples = "kvclient auth enable --save-token root.token\n" +
	"export KVCLIENT_TOKEN_FILE=$PWD/root.token\nkvclient auth status\n"

var authCommand = group("auth", "Enable, disable or check authentication.", authExamples, []*command{{
	name: "auth enable", summary: "Enable authentication.", examples: authExamples,
	details: "Without a token, it also creates an administrator and prints that user's token, only once.\n" +
		"With an administrator's token, it prints OK. In scripts, use --save-token: it is safe to rerun.",
	prepare: func(fs *pflag.FlagSet) runner {
		user := fs.String("user", "root", "`name` of the administrator to create")
		file := fs.String("save-token", "", "save the new token to this `file`; if the file exists, use the token in it")
		return func(ctx context.Context, a *app, _ []string) error { return a.enableAuth(ctx, *user, *file) }
	},
}, {
	name: "auth disable", summary: "Disable authentication. Users, roles and tokens are kept.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.changeAccess(ctx, setAuthEnabled(false)) }),
}, {
	name: "auth status", summary: "Show whether authentication is enabled, and which user you are.",
	details: "Works without a token. Exits with 8 if you supply credentials and the cluster rejects them.",
	prepare: withReadFlags(func(ctx context.Context, a *app, _ []string, options []client.ReadOption) error {
		return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
			return a.showAuthStatus(c.Access(ctx, options...))
		})
	}),
}})

func (a *app) enableAuth(ctx context.Context, user, file string) error {
	if _, err := os.Lstat(file); err == nil {
		return a.enableWithSavedToken(ctx, file)
	}
	redirected := file == "" && a.stdoutIsEmptyFile()
	if file == "" && a.caller.hasToken() {
		a.hint("using the token from %s; no new token is created", a.caller.source)
		if redirected {
			a.hint(erasedTokenHint)
		}
		return a.changeAccess(ctx, setAuthEnabled(true))
	}
	token, hash := client.NewToken()
	err := a.issueToken(ctx, token, user, file, append(kvoncev1.NewAdministrator(user, hash), setAuthEnabled(true))...)
	if redirected && err == nil {
		a.hint("if you run this command again, the shell erases the file with the token; " +
			"copy the token now, and use --save-token FILE in scripts")
	} else if redirected && errors.Is(err, client.ErrUnauthenticated) {
		a.hint(erasedTokenHint)
	}
	return err
}

const erasedTokenHint = "if the output file held a token, the shell has erased it; " +
	"'kvnode admin token' on a node creates another, and --save-token FILE is safe to repeat"

// stdoutIsEmptyFile reports whether the output goes to a file that the shell may have truncated. That
// happens before this program starts, so it cannot be prevented.
func (a *app) stdoutIsEmptyFile() bool {
	f, ok := a.stdout.Writer.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Size() == 0
}

// enableWithSavedToken enables authentication using the token in an existing file. It never
// registers that token, because the token may have been revoked.
func (a *app) enableWithSavedToken(ctx context.Context, file string) error {
	a.caller = credentials{file: file, source: "--save-token " + file}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		rules, err := c.Access(ctx)
		if err != nil {
			return err
		}
		if a.caller.userIn(rules) == "" {
			return usagef("--save-token: %s exists but holds no token of this cluster, so nothing was changed; "+
				"if an interrupted run created the file, delete it, or else choose another file", file)
		}
		a.hint("using the token already in %s, which belongs to user %s", file, a.caller.userIn(rules))
		return a.changeAccessWith(ctx, c, setAuthEnabled(true))
	})
}

// issueToken applies changes that register a token, and prints the token or saves it to a file.
// The file is written first, so that neither a crash nor a full disk can lose a valid token.
func (a *app) issueToken(ctx context.Context, token, user, file string, changes ...*kvoncev1.AccessChange) error {
	if file != "" {
		if err := saveToken(file, token); err != nil {
			return usagef("--save-token: %w; no token was created", err)
		}
	}
	outcome := client.NotApplied
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		m, err := c.ChangeAccess(ctx, changes...)
		outcome = client.OutcomeOf(err)
		return a.showToken(token, user, file, m, err)
	})
	if file != "" && outcome == client.NotApplied {
		return errors.Join(err, os.Remove(file))
	}
	return err
}

// saveToken durably writes the token to a new file that only the file's owner can read. It never
// replaces an existing file.
func saveToken(file, token string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(token + "\n")
	if err = cmp.Or(err, f.Sync(), f.Close(), durable.SyncDir(filepath.Dir(file))); err != nil {
		return errors.Join(err, os.Remove(file))
	}
	return nil
}

// showToken reports a new token. It does so even if the outcome is unknown, because the new token
// may be the only valid one.
func (a *app) showToken(token, user, file string, m client.Meta, err error) error {
	switch outcome := client.OutcomeOf(err); {
	case outcome == client.NotApplied:
		return err
	case outcome == client.Unknown:
		a.hint("the new token for %s may or may not be valid; keep it and check it with 'kvclient auth status'", user)
	case file != "":
		a.hint("saved the token for %s to %s; use it with --token-file or KVCLIENT_TOKEN_FILE", user, file)
	default:
		a.hint("this token for %s is shown only once; store it, and use it with KVCLIENT_TOKEN or --token-file", user)
	}
	id := access.HashOf(token).ID()
	if file == "" {
		return errors.Join(err, a.printResult(token+"\n", fields{"token": token, "id": id, "user": user}, m))
	}
	if err != nil {
		return err
	}
	return a.printResult("OK\n", fields{"id": id, "user": user}, m)
}

// deniedUser returns the user name from a NOT_ALLOWED error. This is how callers without the
// "administer" permission learn their own user name.
func deniedUser(err error) string {
	if denied, ok := errors.AsType[*client.Error](err); ok {
		return denied.User
	}
	return ""
}

// showAuthStatus prints the authentication status, which it derives from the result of reading the
// access rules.
func (a *app) showAuthStatus(rules *kvoncev1.Access, err error) error {
	on, user := true, ""
	var rejected error
	switch {
	case err == nil:
		on, user = rules.GetEnabled(), a.caller.userIn(rules)
	case errors.Is(err, client.ErrNotAllowed):
		user = deniedUser(err)
	case !errors.Is(err, client.ErrUnauthenticated):
		return err
	case a.caller.hasToken() || a.caller.certificate != "":
		rejected = err
	default:
		a.hint("%s", a.caller.whyRejected(errorMessage(err)))
	}
	state := "disabled"
	if on {
		state = "enabled"
	}
	row := []string{state, optionalText(user)}
	return cmp.Or(a.printRecord("AUTHENTICATION USER", row, fields{"enabled": on, "user": user}), rejected)
}

// userIn looks up the credentials in rules and returns the matching user, or "" if there is none.
func (c *credentials) userIn(rules *kvoncev1.Access) string {
	hash := access.HashOf(c.token)
	for _, t := range rules.GetTokens() {
		if access.Hash(t.GetHash()) == hash {
			return t.GetUser()
		}
	}
	certified := func(u *kvoncev1.User) bool { return u.GetName() == c.certificate }
	if !c.hasToken() && slices.ContainsFunc(rules.GetUsers(), certified) {
		return c.certificate
	}
	return ""
}
