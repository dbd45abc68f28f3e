package sim

import (
	"context"
	"crypto/sha256"
	"errors"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Each user has a role of the same name. The workloads run as the writer.
const rootUser, writerUser, readerUser = "root", "writer", "reader"

func tokenOf(user string) string { return "the-simulated-token-of-the-" + user }

// setUpAccess opens the administrator's client, and enables authentication if the mix has roles.
func (r *round) setUpAccess() {
	r.admin = r.client(r.as(rootUser)...)
	if !r.roles {
		return
	}
	all := func(right kvoncev1.Grant_Right, space kvoncev1.Grant_Space) *kvoncev1.Grant {
		return &kvoncev1.Grant{Right: right, Space: space, Beginning: true}
	}
	changes := slices.Concat(
		newUser(rootUser, &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER}),
		newUser(readerUser, all(kvoncev1.Grant_READ, kvoncev1.Grant_KEYS)),
		newUser(writerUser, all(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS), all(kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES)))
	enable := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}}
	_, err := r.admin.ChangeAccess(r.t.Context(), append(changes, enable)...)
	require.NoError(r.t, err)
}

func newUser(name string, grants ...*kvoncev1.Grant) []*kvoncev1.AccessChange {
	hash := sha256.Sum256([]byte(tokenOf(name)))
	return []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: grants}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: name, Hash: hash[:]}}},
	}
}

// checkRoles requires that each node alone is enough for a write, and that none lets a reader write.
func (r *round) checkRoles() {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	expected := map[string]error{writerUser: nil}
	if r.roles {
		expected[readerUser] = client.ErrNotAllowed
	}
	for _, m := range r.members() {
		for user, want := range expected {
			c := r.client(r.as(user, client.WithPinnedEndpoints(m.address), withDialer(r.dial))...)
			if _, err := c.Put(ctx, "roles", nil); !errors.Is(err, want) {
				r.violation("a put of the %s through %s ended with the error %v", user, m.id, err)
			}
		}
	}
}
