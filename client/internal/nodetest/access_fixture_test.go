package nodetest

import (
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// enableAuthentication replaces the fixture's client with an administrator's, and creates the user
// "worker", who may use all keys.
func (f *inboxFixture) enableAuthentication() {
	administer := &kvoncev1.Role{Name: "admin", Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_ADMINISTER}}}
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: administer}})
	f.permitWorker(true)
	for _, name := range []string{"admin", "worker"} {
		f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{
			SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}})
	}
	token := f.issueToken("admin", 0)
	require.NoError(f.t, f.Close(f.t.Context()))
	f.Client = f.connect(WithToken(token))
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
}

func (f *inboxFixture) permitWorker(permitted bool) {
	role := &kvoncev1.Role{Name: "worker"}
	if permitted {
		role.Grants = []*kvoncev1.Grant{{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Beginning: true}}
	}
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}})
}

func (f *inboxFixture) issueToken(user string, ttl time.Duration) string {
	token, hash := NewToken()
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{
		AddToken: &kvoncev1.Token{Hash: hash, User: user, TtlMs: uint64(ttl.Milliseconds())}}})
	return token
}

func (f *inboxFixture) changeAccess(change *kvoncev1.AccessChange) {
	_, err := f.ChangeAccess(f.t.Context(), change)
	require.NoError(f.t, err)
}
