package kvoncetest

import (
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func putOverHTTP(endpoint string) (status int, err error) {
	request, _ := http.NewRequest(http.MethodPut, endpoint+"/v1/kv/k", strings.NewReader("v"))
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	return response.StatusCode, response.Body.Close()
}

func TestNodesComeBackAfterAnOutage(t *testing.T) {
	t.Parallel()
	cluster := Start(t, 3)
	c := cluster.Client()
	cluster.LoseNextResponse()
	requireReplay(t, c, 1)

	first, second := cluster.CrashLeader(), cluster.CrashLeader()
	require.NotEqual(t, first, second)
	_, err := putOverHTTP("http://" + cluster.member(first).http.address)
	require.Error(t, err)

	cluster.Restart()
	cluster.LoseNextResponse()
	for _, endpoint := range cluster.HTTPEndpoints() {
		require.Eventually(t, func() bool {
			status, _ := putOverHTTP(endpoint)
			return status/100 == 2
		}, timeout, pollInterval)
	}
	requireReplay(t, c, 2)
}

func TestExpiredClientLosesItsKeysAndRegistersAgain(t *testing.T) {
	t.Parallel()
	cluster, ctx := Start(t, 1), testContext(t)
	c := cluster.Client(client.WithToken(enableAuthentication(t, cluster.Client())))
	_, err := c.Put(ctx, "alive", nil, client.Ephemeral())
	require.NoError(t, err)
	id := c.ClientID()

	cluster.LoseNextResponse() // Neither the expiry nor the write that discovers it may use this up.
	cluster.ExpireClient(id)
	_, err = c.Get(ctx, "alive")
	require.ErrorIs(t, err, client.ErrNotFound)
	requireReplay(t, c, 1)
	require.NotEqual(t, id, c.ClientID())
}

func enableAuthentication(t *testing.T, c *client.Client) (token string) {
	token, hash := client.NewToken()
	role := &kvoncev1.Role{Name: "all", Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_ADMINISTER},
		{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_KEYS, Beginning: true},
		{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Beginning: true}}}
	user := &kvoncev1.User{Name: "admin", Roles: []string{role.Name}}
	_, err := c.ChangeAccess(testContext(t),
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: user}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{Hash: hash, User: user.Name}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
	require.NoError(t, err)
	return token
}

func TestMistakesFailTheTest(t *testing.T) {
	t.Parallel()
	failures := failuresOf(t, func(t testing.TB) {
		cluster := Start(t, 1)
		cluster.ExpireClient(cluster.Client().ClientID())
		cluster.CrashLeader()
		cluster.CrashLeader()
		cluster.LoseNextResponse()
		cluster.CrashLeaderBeforeNextResponse()
	})
	require.Equal(t, `kvoncetest: ExpireClient: the ID is 0, because a client registers only with its first write
kvoncetest: CrashLeader: the cluster has no quorum until Restart is called
kvoncetest: CrashLeaderBeforeNextResponse was called while LoseNextResponse was still waiting for a write
kvoncetest: CrashLeaderBeforeNextResponse had no effect, because no write of a Go client followed it`, failures)
}

func TestNodeThatCannotRestartFailsTheTestAndEndsItsCalls(t *testing.T) {
	t.Parallel()
	var err error
	failures := failuresOf(t, func(t testing.TB) {
		cluster := Start(t, 1)
		c, m := cluster.Client(), cluster.member(cluster.CrashLeader())
		<-m.process.Load().ended
		_ = os.RemoveAll(filepath.Join(m.dir, "raft"))
		cluster.Restart()
		_, err = c.Increment(t.Context(), "n", 1)
	})
	require.Contains(t, failures, "node n1 failed")
	require.ErrorIs(t, err, client.ErrClosed)
}

// TestMain checks that the failed node leaves no goroutine.
func TestFatalErrorOfARunningNodeFailsTheTest(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	failures := failuresOf(t, func(t testing.TB) {
		cluster := Start(t, 3)
		for c := cluster.Client(); cluster.ctx.Err() == nil && ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			_ = c.RemoveMember(ctx, "n3") // A node exits when it is removed.
		}
	})
	require.Contains(t, failures, "node n3 failed")
	require.Contains(t, failures, "removed")
}

func TestCleanupRemovesFilesAndListeners(t *testing.T) {
	t.Parallel()
	var cluster *Cluster
	t.Run("ends during an outage", func(t *testing.T) {
		cluster = Start(t, 3)
		_, err := cluster.Client().Lock(testContext(t), "deploy")
		require.NoError(t, err)
		cluster.CrashLeader()
		cluster.CrashLeader()
	})
	for _, m := range cluster.members {
		require.NoDirExists(t, m.dir)
		for _, p := range m.ports() {
			require.ErrorIs(t, p.socket.Close(), net.ErrClosed)
		}
	}
}

func TestLinkingTheServerKeepsTheStandardLoggerAndAddsNoProfiles(t *testing.T) {
	require.IsType(t, os.Stderr, log.Writer())
	require.Equal(t, log.LstdFlags, log.Flags())
	_, pattern := http.DefaultServeMux.Handler(httptest.NewRequest(http.MethodGet, "/debug/pprof/", nil))
	require.Empty(t, pattern)
}
