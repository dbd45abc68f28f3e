package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// snapshotAll makes every node take a snapshot that includes all acknowledged writes. Without one,
// a restarted node would rebuild its watch history from the log.
func (c *netCluster) snapshotAll() {
	for _, m := range c.nodes {
		_, err := m.node.replica.Load().Newest(c.t.Context())
		require.NoError(c.t, err)
		c.snapshot(m)
	}
}

func (c *netCluster) startAll() {
	c.start(c.nodes...)
	c.ready(c.nodes...)
}

func (m *netNode) historyFile() string { return datadir.WatchHistoryPath(m.config.DataDir) }

// stoppedWithHistory returns a stopped node that has written a0, a1 and a2, with a snapshot before
// the last write. It also returns the revision of a0.
func stoppedWithHistory(t *testing.T) (c *netCluster, m *netNode, first uint64) {
	t.Parallel()
	c = startForWatches(t, 1, smallHistory)
	m = c.nodes[0]
	k := c.open()
	first = putSized(t, k, "a0", 1)
	putSized(t, k, "a1", 1)
	c.snapshotAll()
	putSized(t, k, "a2", 1)
	require.NoError(t, k.Close(testContext(t)))
	c.haltAll(m)
	require.FileExists(t, m.historyFile())
	return c, m, first
}

func TestWatchResumesAfterPlannedRestartOfEveryNode(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 3, smallHistory)
	k := c.open()
	before := putSized(t, k, "a0", 1)
	putSized(t, k, "a1", 1)
	_, err := k.Delete(testContext(t), "a0")
	require.NoError(t, err)
	c.snapshotAll()
	putSized(t, k, "a2", 1)

	for range 2 {
		c.haltAll(c.nodes...)
		c.startAll()
	}

	putSized(t, k, "a3", 1)
	pullWatch(t, k, "a", client.WatchAfter(before)).expect("put a1", "delete a0", "put a2", "put a3")
	for _, m := range c.nodes {
		require.NoFileExists(t, m.historyFile())
		require.Zero(t, m.node.replica.Load().Watches().Stats().OldestRevision, m.config.ID)
	}
}

// A crash during the save leaves an incomplete file, and a crash at any other time leaves none.
func TestWatchHistoryStartsAtTheSnapshotWithoutAUsableFile(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"missing":    os.Remove,
		"incomplete": func(path string) error { return os.Truncate(path, 70) },
	} {
		t.Run(name, func(t *testing.T) {
			c, m, first := stoppedWithHistory(t)
			require.NoError(t, damage(m.historyFile()))
			c.startAll()

			require.NoFileExists(t, m.historyFile())
			pullWatch(t, c.open(), "a", client.WatchAfter(first)).fails(client.ErrHistoryGone)
			next := putSized(t, c.open(), "a3", 1)
			pullWatch(t, c.open(), "a", client.WatchAfter(next-1)).expect("put a3")
		})
	}
}

func TestNodeRestartsAlthoughItCannotSaveItsWatchHistory(t *testing.T) {
	c, m, first := stoppedWithHistory(t)
	c.startAll()
	require.NoError(t, os.MkdirAll(filepath.Join(m.historyFile(), "obstacle"), 0o700))
	c.haltAll(m)
	c.startAll()
	pullWatch(t, c.open(), "a", client.WatchAfter(first)).fails(client.ErrHistoryGone)
}

func TestRestoredClusterIgnoresTheOldWatchHistory(t *testing.T) {
	c, m, first := stoppedWithHistory(t)
	history, err := os.ReadFile(m.historyFile())
	require.NoError(t, err)
	c.startAll()
	backup := m.backup(t)
	c.haltAll(m)

	m.config.DataDir = t.TempDir()
	c.restore(backup, "")
	require.NoError(t, os.WriteFile(m.historyFile(), history, 0o600))
	c.startAll()

	require.NoFileExists(t, m.historyFile())
	pullWatch(t, c.open(), "a", client.WatchAfter(first)).fails(client.ErrHistoryGone)
}

func TestRecoverySetsTheWatchHistoryAside(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	m := survivors(t, 3, datadir.LogInWAL).nodes[0]
	require.FileExists(t, m.historyFile())
	_, err := datadir.Recover(m.config.DataDir, "", true)
	require.NoError(t, err)
	require.NoFileExists(t, m.historyFile())
}

func TestSavedWatchHistoryNeedsTheCurrentPermissions(t *testing.T) {
	c, m, first := stoppedWithHistory(t)
	c.startAll()
	c.mustCallAsAdmin(enableAuth())
	token, hash := client.NewToken()
	grant := &kvoncev1.Grant{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_KEYS, Name: []byte("a1"), Beginning: true}
	root := c.open(client.WithToken(rootToken))
	_, err := root.ChangeAccess(testContext(t),
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: "app", Grants: []*kvoncev1.Grant{grant}}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: "app", Roles: []string{"app"}}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: "app", Hash: hash}}})
	require.NoError(t, err)
	c.haltAll(m)
	c.startAll()

	app := c.open(client.WithToken(token))
	pullWatch(t, c.open(), "a1", client.WatchAfter(first)).fails(client.ErrUnauthenticated)
	pullWatch(t, app, "a", client.WatchAfter(first)).fails(client.ErrNotAllowed)
	pullWatch(t, app, "a1", client.WatchAfter(first)).expect("put a1")
}
