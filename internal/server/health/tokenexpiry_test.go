package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
)

func TestLastAdministratorTokenIsReportedBeforeItExpires(t *testing.T) {
	const day = 24 * 3600 * 1000
	token := func(secret, user string, ttl uint64) access.Change {
		return access.Change{Verb: access.AddToken, Token: access.Token{Hash: access.HashOf(secret), User: user, End: ttl}}
	}
	rules := new(access.Rules)
	apply := func(changes ...access.Change) {
		var reason access.Reason
		rules, reason, _ = rules.With(0, changes)
		require.Equal(t, access.None, reason)
	}
	apply(access.Change{Verb: access.SetRole, Role: access.Role{Name: "admin", Grants: []access.Grant{{Permission: access.Administer}}}},
		access.Change{Verb: access.SetUser, User: access.User{Name: "root", Roles: []string{"admin"}}},
		access.Change{Verb: access.SetUser, User: access.User{Name: "anna"}},
		token("a", "root", day), token("b", "root", 30*day), token("c", "anna", 0))
	require.Empty(t, TokenWarnings(rules, 29*day), "authentication is disabled")

	apply(access.Change{Verb: access.Enable})
	require.Empty(t, TokenWarnings(rules, 0), "another token lasts longer")
	warnings := TokenWarnings(rules, 29*day)
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0].Message, "expires in 24h0m0s")

	apply(token("d", "root", 0))
	require.Empty(t, TokenWarnings(rules, 29*day))
}
