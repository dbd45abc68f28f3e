package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestWatchDeliversBatchesSpanningManyFrames(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 1, 1<<20)
	k, reader := c.open(), c.open()
	changes := pullWatch(t, reader, "a/", client.WatchAfter(0))
	txn := k.Txn()
	for i := range 50 {
		txn.Then(client.OpPut(fmt.Sprintf("a/%02d", i), []byte(strings.Repeat("v", 4<<10))))
	}
	written, err := txn.Commit(testContext(t))
	require.NoError(t, err)
	require.Len(t, changes.next().Events, 50, "a transaction is one batch")

	pages, keys := 0, 0
	for page, err := range reader.Pages(testContext(t), "a/", "a0", client.Consistent()) {
		require.NoError(t, err)
		require.Equal(t, written.Revision, page.Revision)
		pages, keys = pages+1, keys+len(page.KeyValues)
		_, err = k.DeletePrefix(testContext(t), "a/")
		require.NoError(t, err)
	}
	require.Greater(t, pages, 1)
	require.Equal(t, 50, keys)
	require.Len(t, changes.next().Events, 50)

	_, err = k.Put(testContext(t), "a/ttl", nil, client.TTL(time.Millisecond))
	require.NoError(t, err)
	changes.expect("put a/ttl", "expire a/ttl")
	pullWatch(t, reader, "a/", client.WatchAfter(1000)).fails(client.ErrInvalid)
	require.Zero(t, reader.ClientID())
}

func TestWatchResetsAfterAnOversizedRevision(t *testing.T) {
	t.Parallel()
	k := startForWatches(t, 1, smallHistory).open()
	affected, other := pullWatch(t, k, "a", client.WatchWithListing()), pullWatch(t, k, "b", client.WatchWithListing())
	affected.expect("reset")
	other.expect("reset")
	putSized(t, k, "a", smallHistory)
	putSized(t, k, "b", 1)
	affected.expect("reset", "put a")
	other.expect("put b")
}

func TestWatchWithAuthentication(t *testing.T) {
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	rootToken, rootHash := client.NewToken()
	root := c.open(client.WithToken(rootToken))
	change := func(k client.Commands, changes ...*kvoncev1.AccessChange) {
		require.Eventually(t, func() bool { // retry until the cluster reaches the required feature level
			_, err := k.ChangeAccess(testContext(t), changes...)
			return err == nil
		}, testTimeout, 20*time.Millisecond)
	}
	mayRead := func(prefix string) *kvoncev1.AccessChange {
		return &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: "reader",
			Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_KEYS, Name: []byte(prefix), Beginning: true}}}}}
	}
	file := filepath.Join(t.TempDir(), "token")
	issueToken := func() (revoke *kvoncev1.AccessChange) {
		token, hash := client.NewToken()
		change(root.Commands, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: "app", Hash: hash}}})
		require.NoError(t, os.WriteFile(file, []byte(token), 0o600))
		return &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: hash}}
	}
	anonymous := pullWatch(t, c.open(), "a/", client.WatchWithListing())
	anonymous.expect("reset")
	change(c.open().Unregistered().Commands, append(kvoncev1.NewAdministrator("root", rootHash), mayRead("a/"),
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: "app", Roles: []string{"reader"}}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})...)
	anonymous.fails(client.ErrUnauthenticated)

	revokeFirst := issueToken()
	app := c.open(client.WithTokenFile(file))
	pullWatch(t, app, "a").fails(client.ErrNotAllowed)
	w := pullWatch(t, app, "a/", client.WatchWithListing())
	w.expect("reset")
	revokeSecond := issueToken()
	change(root.Commands, revokeFirst)
	putSized(t, root, "a/1", 1)
	w.expect("put a/1")

	change(root.Commands, mayRead("b/"))
	putSized(t, root, "a/secret", 1)
	w.fails(client.ErrNotAllowed)

	w = pullWatch(t, app, "b/", client.WatchWithListing())
	w.expect("reset")
	change(root.Commands, revokeSecond)
	w.fails(client.ErrUnauthenticated)
}

func TestWatchAcrossARestore(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	m, k, reader := c.nodes[0], c.open().Unregistered(), c.open()
	put := func(key string) {
		_, err := k.Put(testContext(t), key, nil)
		require.NoError(t, err)
	}
	restore := func(file []byte, name string) {
		require.NoError(t, c.halt(m))
		require.NoError(t, os.RemoveAll(m.config.DataDir))
		m.config.ClusterName = name
		c.restore(file, "")
		c.start(m)
		c.ready(m)
	}
	put("a/kept")
	file := m.backup(t)
	put("a/lost")
	w, strict := pullWatch(t, reader, "a/", client.WatchWithListing()), pullWatch(t, reader, "a/", client.WatchAfter(1))
	w.expect("reset", "put a/kept", "put a/lost")
	position := strict.next()

	restore(file, "test")
	k = c.open().Unregistered()
	put("a/new")
	w.expect("reset", "put a/kept", "put a/new")
	strict.fails(client.ErrHistoryGone)
	pullWatch(t, c.open(), "a/", client.WatchAfter(position.Revision), client.WatchCluster(position.ClusterID),
		client.WatchWithReset()).
		expect("reset", "put a/kept", "put a/new")

	restore(file, "unrelated")
	w.fails(client.ErrWrongCluster)
}

// Writes continue while every node restarts, the leader changes and a member is replaced.
func TestWatchSurvivesRestartsAndMemberReplacement(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 3, 32<<20)
	k, original := c.open(), c.nodes
	w := pullWatch(t, c.open(), "n", client.WatchWithListing(), client.WatchWithoutReset())
	w.expect("reset")
	count := 0
	increment := func() {
		for range 5 {
			_, err := k.Increment(testContext(t), "n", 1)
			require.NoError(t, err)
		}
		for want := count + 5; count < want; {
			for _, e := range w.next().Events {
				count++
				require.Equal(t, fmt.Sprint(count), string(e.Value))
			}
		}
	}
	for _, m := range original {
		require.NoError(t, c.halt(m))
		c.leaderNode()
		increment()
		c.start(m)
		c.ready(m)
	}
	n4 := c.replacement("n4")
	c.start(n4)
	require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n4", n4.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
	c.ready(n4)
	promote(t, k, "n4")
	require.Eventually(t, func() bool {
		_, err := k.TransferLeader(testContext(t), "n4")
		return err == nil
	}, testTimeout, 50*time.Millisecond)
	require.NoError(t, c.halt(original[0]))
	require.NoError(t, k.RemoveMember(testContext(t), "n1"))
	increment()
	for _, m := range original[1:] {
		require.NoError(t, c.halt(m))
		c.leaderNode()
		increment()
		c.start(m)
		c.ready(m)
	}
}

// A node that caught up by installing a snapshot lacks some of the watch history that the other
// nodes still have.
func TestWatchAvoidsANodeThatInstalledASnapshot(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	for _, m := range c.nodes {
		m.config.Tuning.TrailingEntries = 0
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k, behind := c.open(), c.others(c.leaderNode())[0]
	before := putSized(t, k, "a/1", 1)
	require.NoError(t, c.halt(behind))
	putSized(t, k, "a/2", 1)
	putSized(t, k, "a/3", 1)
	require.NoError(t, c.leaderNode().node.replica.Load().Snapshot(testContext(t)))
	c.start(behind)
	c.ready(behind)

	for _, test := range []struct {
		endpoints client.Option
		want      []string
	}{
		{client.WithEndpoints(behind.config.ListenClient), []string{"put a/2", "put a/3"}},
		{client.WithPinnedEndpoints(behind.config.ListenClient), []string{"reset", "put a/1", "put a/2", "put a/3"}},
	} {
		reader, err := client.Open(t.Context(), test.endpoints)
		require.NoError(t, err)
		pullWatch(t, reader, "a/", client.WatchAfter(before), client.WatchWithReset()).expect(test.want...)
		require.NoError(t, reader.Close(testContext(t)))
	}
}

func TestThousandsOfWatchesResume(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	var link cuttableLink
	k, reader := c.open(), c.open(link.option())
	watches := slow.Rounds(2500)
	results := make(chan error, 2*watches)
	ctx := testContext(t)
	for range watches {
		go func() {
			for b, err := range reader.Watch(ctx, "a", client.WatchWithListing()) {
				if results <- err; len(b.Events) > 0 {
					return
				}
			}
		}()
	}
	for range watches {
		require.NoError(t, <-results)
	}
	link.cut()
	putSized(t, k, "a", 1)
	for range watches {
		require.NoError(t, <-results)
	}
}
