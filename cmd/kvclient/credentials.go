package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// credentials identifies the caller. It also records the source of the credentials, for use in
// error messages.
type credentials struct {
	token, file string
	// source names the flag or environment variable that supplied the token or its file.
	source string
	// certificate is the common name of the client certificate.
	certificate string
	// option is the client option that sends the token. It is nil until the load method has run.
	option client.Option
}

// generatedToken matches the tokens that client.NewToken generates. Programs may register tokens in
// other formats, so kvclient uses this pattern to explain why a token was rejected, but never to
// reject a token.
var generatedToken = regexp.MustCompile(`^kvonce_[A-Z2-7]{52,}$`)

// choose selects the token source. A flag takes precedence over an environment variable. Otherwise
// a token takes precedence over a token file.
func (c *credentials) choose(fs *pflag.FlagSet, env []string) {
	isFlag := func(name string) bool { return fs.Changed(name) && cli.Where(fs, name) == "--"+name }
	c.token = strings.TrimSpace(c.token)
	switch {
	case isFlag("token-file") && !isFlag("token"), c.token == "" && c.file != "":
		// The user may have passed a token as the file name by mistake, so never print it.
		name := generatedToken.ReplaceAllString(c.file, "")
		c.token, c.source = "", strings.TrimSpace(cli.Where(fs, "token-file")+" "+name)
	case fs.Changed("token"):
		c.file, c.source = "", cli.Where(fs, "token")
	case slices.Contains(env, "KVCLIENT_TOKEN="):
		c.source = "KVCLIENT_TOKEN"
	}
}

func (c *credentials) hasToken() bool { return c.token != "" || c.file != "" }

// load reads and checks the token. It does so only once, because the file may be a pipe.
func (c *credentials) load() error {
	if c.option != nil {
		return nil
	}
	if c.file != "" {
		b, err := typed.ReadSmallFile(c.file)
		if err != nil && generatedToken.MatchString(c.file) {
			return usagef("%s takes a file name, not a token; use KVCLIENT_TOKEN", c.source)
		} else if err != nil {
			return usagef("%s: cannot read the token file: %w", c.source, errors.Unwrap(err))
		}
		c.token = strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff"))
	}
	if strings.ContainsFunc(c.token, func(r rune) bool { return r < ' ' || r > '~' }) {
		return usagef("the token from %s is malformed: it must be a single line of ASCII text", c.source)
	}
	c.option = client.WithToken(c.token)
	if isRegularFile(c.file) {
		c.option = client.WithTokenFile(c.file) // this option picks up a rotated token
	}
	return nil
}

// tokenOptions returns the client option that sends the token, if there is one.
func (a *app) tokenOptions() ([]client.Option, error) {
	if !a.caller.hasToken() {
		return nil, nil
	}
	if a.tlsOptions == nil && !slices.ContainsFunc(a.endpoints, typed.Loopback) {
		return nil, usagef("the token from %s cannot be sent to %s without TLS; set --tls-ca or KVCLIENT_TLS_CA",
			a.caller.source, a.endpoints[0])
	}
	err := a.caller.load()
	return []client.Option{a.caller.option}, err
}

// explain adds the cause and the remedy to an authentication or permission error.
func (c *credentials) explain(err error) {
	switch failed, ok := errors.AsType[*client.Error](err); {
	case !ok:
	case errors.Is(failed, client.ErrUnauthenticated):
		failed.Message = c.whyRejected(failed.Message)
	case errors.Is(failed, client.ErrNotAllowed):
		failed.Message += "; an administrator can grant it (see 'kvclient help role set')"
	}
}

// whyRejected adds details that only the client knows to a node's reason for rejecting the
// credentials. The result never includes the token.
func (c *credentials) whyRejected(reason string) string {
	switch {
	case !c.hasToken() && c.certificate != "":
		return fmt.Sprintf("the --tls-cert certificate is for %q, which is not a user; "+
			"an administrator can add it with 'kvclient user set'", c.certificate)
	case c.source == "":
		return "authentication is enabled, but no token was given; set KVCLIENT_TOKEN or use --token-file"
	case c.token == "":
		return "authentication is enabled, but " + c.source + " is empty; it must contain a token"
	case !generatedToken.MatchString(c.token):
		return reason + "; the token from " + c.source + " is not in the usual format " +
			"(kvonce_ and 52 characters from A-Z and 2-7); only --token-file takes a file name"
	}
	return reason + "; the token came from " + c.source
}
