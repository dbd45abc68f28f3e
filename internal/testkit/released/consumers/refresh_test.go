package consumers

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Older nodes ignore unknown fields. A new call must be rejected instead, and never do something else.
func TestLevel7CallsWorkOrAreRejectedDuringAnUpgrade(t *testing.T) {
	slow.Test(t)
	old, err := released.Build(t.Context(), released.V080, clustertest.TempDir(t))
	requireRelease(t, err)
	current, link := clustertest.Build(t), filepath.Join(t.TempDir(), "kvnode")
	require.NoError(t, os.Symlink(old.Node, link))
	cluster := clustertest.Start(t, localcluster.Config{Binary: link})
	u, nodes := newSecuredUpgrade(t, cluster), cluster.Nodes()
	require.NoError(t, errors.Join(os.Remove(link), os.Symlink(current, link)))
	stopLoad := u.startLoad()
	defer stopLoad()
	for upgraded := range len(nodes) + 1 {
		if upgraded > 0 {
			require.NoError(t, nodes[upgraded-1].Restart(u.ctx))
		}
		u.awaitEqualDigests(upgraded == len(nodes))
		for i, node := range nodes {
			c := u.open(u.appToken, client.WithPinnedEndpoints(node.ClientAddress()))
			u.checkWrites(c, upgraded == len(nodes))
			u.checkBatch(c, upgraded == len(nodes))
			u.checkListings(c, i < upgraded)
		}
	}
	stopLoad()
	u.awaitEqualDigests(true)
}

// securedUpgrade is a cluster with authentication, and a user who may write only the keys under app/.
type securedUpgrade struct {
	*fixture
	cluster  *localcluster.Cluster
	root     *client.Client
	appToken string
	// loadMu pauses the load.
	loadMu sync.Mutex
}

func newSecuredUpgrade(t *testing.T, cluster *localcluster.Cluster) *securedUpgrade {
	rootToken, rootHash := client.NewToken()
	appToken, appHash := client.NewToken()
	u := &securedUpgrade{fixture: newFixture(t, cluster), cluster: cluster, appToken: appToken}
	grant := &kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Name: []byte("app/"), Beginning: true}
	process := &kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Name: []byte("app")}
	u.must(u.Unregistered().ChangeAccess(u.ctx, append(kvoncev1.NewAdministrator("root", rootHash), []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: "app", Grants: []*kvoncev1.Grant{grant, process}}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: "app", Roles: []string{"app"}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: "app", Hash: appHash}}},
		{Kind: &kvoncev1.AccessChange_Enable{Enable: true}}}...)...))
	u.root = u.open(rootToken, client.WithEndpoints(cluster.Endpoints()...))
	return u
}

func (u *securedUpgrade) open(token string, endpoints client.Option) *client.Client {
	c, err := client.Open(u.ctx, endpoints, client.WithToken(token), client.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(u.t, err)
	u.t.Cleanup(func() { _ = c.Close(u.ctx) })
	return c
}

// startLoad increments and refreshes a counter until the returned function is called.
func (u *securedUpgrade) startLoad() (stop func()) {
	c := u.open(u.appToken, client.WithEndpoints(u.cluster.Endpoints()...))
	running, cancel := context.WithCancel(u.ctx)
	var load sync.WaitGroup
	load.Go(func() {
		for count := int64(1); running.Err() == nil && !u.t.Failed(); count++ {
			u.loadMu.Lock()
			r, err := c.Increment(u.ctx, "app/count", 1)
			// A restart can leave its outcome unknown. Whatever it is, the digests must agree.
			_, _ = c.Unregistered().Refresh(u.ctx, "app/count", time.Hour)
			u.loadMu.Unlock()
			if assert.NoError(u.t, err) {
				assert.Equal(u.t, count, r.Value)
			}
		}
	})
	return func() { cancel(); load.Wait() }
}

func (u *securedUpgrade) awaitEqualDigests(upgraded bool) {
	u.loadMu.Lock()
	defer u.loadMu.Unlock()
	u.await("all nodes to reach one index", func() bool {
		indexes, digests := map[uint64]bool{}, map[string]bool{}
		for _, endpoint := range u.cluster.Endpoints() {
			s, err := u.root.Status(u.ctx, endpoint)
			if err != nil || !s.GetReady() || (upgraded && s.GetFeatureLevel() < 7) {
				return false
			}
			indexes[s.GetAppliedIndex()], digests[s.GetDigest()] = true, true
		}
		require.LessOrEqual(u.t, len(digests), len(indexes), "the replicas have diverged")
		return len(indexes) == 1
	})
}

func (u *securedUpgrade) checkWrites(c *client.Client, supported bool) {
	u.must(c.Put(u.ctx, "app/session", []byte("old"), client.TTL(time.Hour)))
	_, refreshErr := c.Refresh(u.ctx, "app/session", 2*time.Hour)
	_, putErr := c.Put(u.ctx, "app/session", []byte("new"), client.KeepTTL())
	value, ttl := "new", 2*time.Hour
	for _, err := range []error{refreshErr, putErr} {
		if supported {
			require.NoError(u.t, err)
			continue
		}
		require.ErrorContains(u.t, err, "requires feature level 7")
		require.Equal(u.t, client.NotApplied, client.OutcomeOf(err))
		value, ttl = "old", time.Hour
	}
	got, err := c.Get(u.ctx, "app/session")
	require.NoError(u.t, err)
	require.Equal(u.t, value, string(got.Value))
	require.InDelta(u.t, ttl, got.TTL, float64(10*time.Minute))
}

// checkBatch covers the only way in which the new operations can reach an older state machine: the
// leader proposes a batch without decoding its messages.
func (u *securedUpgrade) checkBatch(c *client.Client, supported bool) {
	var items []client.BatchItem
	for _, op := range []client.Op{client.OpRefresh("app/session", time.Hour), client.OpPut("app/session", nil, client.KeepTTL())} {
		items = append(items, client.BatchItem{Message: client.Message{Key: rand.Text()}, Txn: c.Txn().Then(op)})
	}
	for _, r := range c.Consumer("app").ProcessBatch(u.ctx, items) {
		if supported {
			require.NoError(u.t, r.Err)
		} else {
			require.ErrorContains(u.t, r.Err, "upgrade")
			require.Equal(u.t, client.NotApplied, client.OutcomeOf(r.Err))
		}
	}
}

func (u *securedUpgrade) checkListings(c *client.Client, nodeIsCurrent bool) {
	u.must(c.Txn().Then(client.OpPut("app/list/1", []byte("v")), client.OpPut("app/list/2", []byte("v"))).Commit(u.ctx))
	page, err := c.GetPrefix(u.ctx, "app/list/", client.KeysOnly())
	require.NoError(u.t, err)
	require.Len(u.t, page.KeyValues, 2)
	require.Empty(u.t, page.KeyValues[0].Value)

	var newest client.KeyValue
	for newest, err = range c.List(u.ctx, "app/list/", client.Reverse()) {
		break
	}
	if nodeIsCurrent {
		require.Equal(u.t, "app/list/2", newest.Key, "%v", err)
	} else {
		require.ErrorContains(u.t, err, "cannot read in reverse; upgrade it")
	}
}
