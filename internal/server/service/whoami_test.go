package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestWhoAmINamesTheCallerAndAuditsFailures(t *testing.T) {
	t.Parallel()
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := c.Leader()
		user, denial := l.Service.WhoAmI(contextAs(t, "writer"), "/v1/whoami")
		require.Nil(t, denial)
		require.Empty(t, user, "authentication is disabled")

		enableAuth(t, c)
		newEvents()
		user, denial = l.Service.WhoAmI(contextAs(t, "writer"), "/v1/whoami")
		require.Nil(t, denial)
		require.Equal(t, "writer", user)
		require.NotEmpty(t, l.Service.DataGrants("writer"))
		require.Empty(t, l.Service.DataGrants("operator"), "its permission has no name")
		_, denial = l.Service.WhoAmI(contextAs(t, "nobody"), "/v1/whoami")
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, denial.GetCode())
		require.Equal(t, []string{"|10.0.0.7:999|read|/v1/whoami|REFUSED|UNAUTHENTICATED|"}, newEvents())
	})
}
