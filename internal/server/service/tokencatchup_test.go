package service_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestLaggingNodeAcceptsANewToken(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		follower := c.Others(l)[0]
		c.Applied(follower, l)
		c.Isolate(follower)
		mustCall(t, l, "chief", changes(user("new", grant(kvoncev1.Grant_ADMINISTER, 0, ""))...))
		ctx := transport.WithCredentials(t.Context(), bearer("new"))
		get := Get("k")
		get.GetRead().Consistency = kvoncev1.Consistency_SERIALIZABLE
		settings, read := make(chan error, 1), make(chan kvoncev1.Code, 1)
		go func() { _, err := follower.Service.GetSettings(ctx, nil); settings <- err }()
		go func() { read <- follower.Service.Call(ctx, get).GetCode() }()
		synctest.Wait()
		c.Heal(follower)
		require.NoError(t, <-settings)
		require.Equal(t, kvoncev1.Code_OK, <-read)

		c.Isolate(follower)
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, follower.Do(transport.Caller{Credentials: bearer("unknown")}, get).GetCode())
	})
}
