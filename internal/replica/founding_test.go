package replica_test

import (
	"fmt"
	"io"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func withInitialAuth(m *Node) {
	m.InitialAuth = true
	Slowly(m)
}

func anonymousPut(m *Node) kvoncev1.Code { return m.Do(transport.Caller{}, Put("k", "v")).GetCode() }

func TestInitialAuthCreatesRootWithoutAToken(t *testing.T) {
	Run(t, 3, withInitialAuth, func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, anonymousPut(leader))
		rules := leader.View().Access()
		require.Equal(t, []access.User{{Name: "root", Roles: []string{"administrator"}}}, rules.Users)
		require.Empty(t, rules.Tokens)

		request := &kvoncev1.AddAdministratorRequest{User: "root", TokenHash: []byte(access.HashOf("first"))}
		_, err := leader.Service.Admin(slog.New(slog.DiscardHandler)).AddAdministrator(t.Context(), request)
		require.NoError(t, err)
		root := transport.Caller{Credentials: access.CredentialsOf("Bearer first", "")}
		require.Equal(t, kvoncev1.Code_OK, leader.Do(root, Put("k", "v")).GetCode())
	})
}

// awaitGenesis returns the first leader once it has applied the genesis entry, and nothing later.
func awaitGenesis(t *testing.T, c *Cluster) *Node {
	initialized := func(m *Node) bool { return m.View().Initialized() }
	require.Eventually(t, func() bool { return slices.ContainsFunc(c.Nodes, initialized) }, time.Minute, time.Millisecond)
	first := c.Nodes[slices.IndexFunc(c.Nodes, initialized)]
	require.False(t, first.View().CanServe())
	return first
}

func TestInitialAuthSurvivesACrashOfTheFirstLeader(t *testing.T) {
	Run(t, 3, withInitialAuth, func(t *testing.T, c *Cluster) {
		first := awaitGenesis(t, c)
		c.Isolate(first)
		c.Crash(first)
		for _, m := range c.Others(first) {
			require.False(t, m.View().CanServe())
		}
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, anonymousPut(c.Leader()))
	})
}

func TestUnfinishedFoundingServesNoClusterRequest(t *testing.T) {
	Run(t, 3, withInitialAuth, func(t *testing.T, c *Cluster) {
		first := awaitGenesis(t, c)
		_, err := first.Service.TransferLeader(t.Context(), &kvoncev1.TransferLeaderRequest{NodeId: first.ID})
		require.Error(t, err)
		local := &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}
		require.Error(t, first.Service.SaveSnapshot(t.Context(), local, io.Discard))
	})
}

func TestInitialAuthLeavesAnExistingClusterOpen(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.Leader()
		for _, m := range c.Nodes {
			m.InitialAuth = true
			c.Restart(m)
		}
		require.Equal(t, kvoncev1.Code_OK, anonymousPut(c.Leader()))
	})
}

// The upgrade of old data to the minimum level is the same entry that completes a founding.
func TestInitialAuthLeavesOldDataOpen(t *testing.T) {
	for level := uint64(1); level < fsm.MinServingLevel; level++ {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) {
			configure := func(m *Node) {
				WithOldLog(level, "k")(m)
				withInitialAuth(m)
			}
			Run(t, 3, configure, func(t *testing.T, c *Cluster) {
				require.Equal(t, kvoncev1.Code_OK, anonymousPut(c.Leader()))
			})
		})
	}
}
