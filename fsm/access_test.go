package fsm

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
)

// enableAuthChanges returns changes that make user anna an administrator, give her a token with the
// given TTL, and enable authentication.
func enableAuthChanges(ttl uint64) []access.Change {
	return []access.Change{
		{Verb: access.SetRole, Role: access.Role{Name: "chief", Grants: []access.Grant{{Permission: access.Administer}}}},
		{Verb: access.SetUser, User: access.User{Name: "anna", Roles: []string{"chief"}}},
		{Verb: access.AddToken, Token: access.Token{Hash: access.Hash(strings.Repeat("a", 32)), User: "anna", End: ttl}},
		{Verb: access.Enable},
	}
}

func TestAccessChangesRequireFeatureLevel2(t *testing.T) {
	w := newWorld(t)
	set := &Command{Kind: SetAccess, Access: enableAuthChanges(0)}
	require.Equal(t, uint64(2), set.Level())
	digest := w.s.Digest()
	require.Equal(t, UnknownCommand, w.run(set).Failure)
	require.Equal(t, digest, w.s.Digest())
	w.apply(&Entry{NewLevel: 2})
	require.Equal(t, NoFailure, w.run(set).Failure)
	require.True(t, w.s.Access().Enabled)
	again := restored(t, snapshotOf(t, w.s))
	require.Equal(t, w.s.Access(), again.Access())
	require.Equal(t, w.s.Digest(), again.Digest())
}

func TestAccessChangesAreAtomic(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	digest := w.s.Digest()
	for failure, last := range map[Failure]access.Change{
		NameUnknown:     {Verb: access.RemoveUser, User: access.User{Name: "nobody"}},
		NoAdministrator: {Verb: access.RemoveUser, User: access.User{Name: "anna"}},
		InvalidCommand:  {Verb: access.SetUser},
	} {
		require.Equal(t, failure, w.run(&Command{Kind: SetAccess, Access: append(enableAuthChanges(0), last)}).Failure)
		require.True(t, w.s.Access().Empty())
		require.Equal(t, digest, w.s.Digest())
	}
}

func TestTokensExpireByClusterTime(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	require.False(t, w.s.Expirable())
	w.run(&Command{Kind: SetAccess, Access: enableAuthChanges(1500)})
	require.True(t, w.s.Expirable(), "cluster time must keep advancing")
	w.time = 1499
	w.apply(&Entry{})
	require.Len(t, w.s.Access().Tokens, 1)
	w.time = 1500
	w.apply(&Entry{})
	require.Empty(t, w.s.Access().Tokens)
	require.False(t, w.s.Expirable())
}

// No request is recorded twice, even if authentication is enabled or disabled between the first
// attempt and a retry.
func TestIdempotencyKeysArePerUserWhenAuthIsEnabled(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	send := func(consumer, key string) (Failure, inbox.Status) {
		c := messageCall(inbox.Process, key, "content")
		c.Scope, c.Name = inbox.ScopeHTTP, consumer
		a := w.run(message(c, increment("sum", 1)))
		if a.Inbox == nil {
			return a.Failure, 0
		}
		return a.Failure, a.Inbox.Status
	}
	const shared, annas = "\x00\x03PUT", "\x04anna\x03PUT"
	expect := func(consumer, key string, failure Failure, status inbox.Status) {
		t.Helper()
		f, s := send(consumer, key)
		require.Equal(t, []any{failure, status}, []any{f, s})
	}
	expect(shared, "before", NoFailure, inbox.Processed)
	expect(annas, "before", AccessChanged, 0)
	w.run(&Command{Kind: SetAccess, Access: enableAuthChanges(0)})
	expect(shared, "before", NoFailure, inbox.Duplicate)
	expect(shared, "since", AccessChanged, 0)
	expect(annas, "since", NoFailure, inbox.Processed)
	w.run(&Command{Kind: SetAccess, Access: []access.Change{{Verb: access.Disable}}})
	expect(annas, "since", NoFailure, inbox.Duplicate)
	expect(annas, "later", AccessChanged, 0)
	expect(shared, "later", NoFailure, inbox.Processed)
	require.Equal(t, "3", w.value("sum"))
}

// A snapshot stores all access rules in one record, so the quota must keep that record small enough
// to load.
func TestAccessRulesAtQuotaFitInSnapshot(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	grants := make([]access.Grant, 256)
	for i := range grants {
		grants[i] = access.Grant{Permission: access.Read, Space: access.Keys, Name: strings.Repeat("k", access.MaxGranted)}
	}
	failure := NoFailure
	for i := 0; i < 64 && failure == NoFailure; i++ {
		failure = w.run(&Command{Kind: SetAccess, Access: []access.Change{{Verb: access.SetRole, Role: access.Role{Name: strconv.Itoa(i), Grants: grants}}}}).Failure
	}
	again := restored(t, snapshotOf(t, w.s))
	require.Equal(t, w.s.Digest(), again.Digest())
	require.Equal(t, AccessFull, failure)
}

func TestMonitorPermissionIsUnknownBelowLevel3(t *testing.T) {
	granting := func(r access.Permission, before ...access.Change) *Command {
		role := access.Role{Name: "r", Grants: []access.Grant{{Permission: r}}}
		return &Command{Kind: SetAccess, Access: append(before, access.Change{Verb: access.SetRole, Role: role})}
	}
	failing := access.Change{Verb: access.RemoveUser, User: access.User{Name: "missing"}}
	require.EqualValues(t, 3, granting(access.Monitor).Level())
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	require.Equal(t, w.run(granting(99)), w.run(granting(access.Monitor)))
	require.Equal(t, w.run(granting(99, failing)), w.run(granting(access.Monitor, failing)))
	w.apply(&Entry{NewLevel: 3})
	require.Zero(t, w.run(granting(access.Monitor)).Failure)
}
