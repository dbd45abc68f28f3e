package node

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The current leader writes scheduled backups to a shared directory, even after a leader change and
// with authentication enabled.
func TestLeaderTakesScheduledBackups(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	dir := filepath.Join(t.TempDir(), "backups")
	for _, m := range c.nodes {
		m.config.Backups = Backups{Dir: dir, Every: time.Second, Keep: 2}
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	// The request succeeds once the cluster reaches a feature level that supports users.
	require.Eventually(t, func() bool { return c.call(enableAuthWithRoot()).Code == kvoncev1.Code_OK }, testTimeout, 20*time.Millisecond)
	began := time.Now()
	require.Positive(t, c.leaderNode().node.Service().Stats().BackupEvery)
	newest := func() time.Time { return c.leaderNode().node.Service().Stats().BackedUp }
	require.Eventually(t, func() bool { return newest().After(began) }, testTimeout, 20*time.Millisecond)
	oldLeader := c.leaderNode()
	require.NoError(t, c.halt(oldLeader))
	began = time.Now()
	require.Eventually(t, func() bool { return newest().After(began) }, testTimeout, 20*time.Millisecond, "the new leader takes backups")
	for _, m := range c.others(oldLeader) {
		require.NoError(t, c.halt(m))
	}
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, files, 2, "older and partial backups are removed")
	for _, f := range files {
		b, err := os.ReadFile(filepath.Join(dir, f.Name()))
		require.NoError(t, err)
		require.EqualValues(t, 1, contentsOf(t, bytes.Clone(b)).Keys)
	}
}

// enableAuthWithRoot returns a request that creates an administrator named root and enables
// authentication.
func enableAuthWithRoot() *kvoncev1.Request {
	changes := []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: "all", Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_ADMINISTER}}}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: "root", Roles: []string{"all"}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: "root", Hash: []byte(access.HashOf("root"))}}},
		{Kind: &kvoncev1.AccessChange_Enable{Enable: true}},
	}
	command := &kvoncev1.Command{Kind: &kvoncev1.Command_ChangeAccess{ChangeAccess: &kvoncev1.ChangeAccess{Changes: changes}}}
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}}
}
