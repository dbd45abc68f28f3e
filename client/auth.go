package client

import (
	"context"
	"crypto/rand"
	"os"
	"strings"
	"sync"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WithToken authenticates with a bearer token. It requires [WithTLS], except on loopback addresses.
func WithToken(token string) Option {
	return func(c *engine.Config) { c.Token = func() (string, error) { return token, nil } }
}

// WithTokenFile is like [WithToken], but reads the token from a file. The file is read for each
// stream, and again whenever the token is rejected. Surrounding white space and a UTF-8 byte
// order mark are ignored. If the file is a pipe, it is read only once.
func WithTokenFile(path string) Option {
	read := func() (string, error) {
		b, err := typed.ReadSmallFile(path)
		return strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff")), err
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		read = sync.OnceValues(read)
	}
	return func(c *engine.Config) { c.Token = read }
}

// NewToken generates a random token and its hash. The cluster stores only the hash.
func NewToken() (token string, hash []byte) {
	token = "kvonce_" + rand.Text() + rand.Text()
	return token, []byte(access.HashOf(token))
}

// ChangeAccess atomically changes users, roles and tokens. It requires the administer permission.
func (c Commands) ChangeAccess(ctx context.Context, changes ...*kvoncev1.AccessChange) (Meta, error) {
	r, err := c.submit(ctx, engine.Command{Op: "change access", Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_ChangeAccess{
		ChangeAccess: &kvoncev1.ChangeAccess{Changes: changes}}}})
	return r.Meta, err
}

// Access returns the access control configuration. It requires the administer permission.
func (c *Client) Access(ctx context.Context, options ...ReadOption) (*kvoncev1.Access, error) {
	o := readOptionsOf(options)
	o.read.Kind = &kvoncev1.Read_Access{Access: &kvoncev1.AccessRead{}}
	_, r, err := c.read(ctx, "access", o)
	return r.GetRead().GetAccess(), err
}
