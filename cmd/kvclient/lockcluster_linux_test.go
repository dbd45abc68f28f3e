package main

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// lockCluster starts and stops nodes n1 and n2 individually, as an operator would.
type lockCluster struct {
	*jobFixture
	kvnode string
	base   int
	log    lockedbuffer.Buffer
}

func (c *lockCluster) raftAddress(n int) string   { return fmt.Sprint("127.0.0.1:", c.base+100+n) }
func (c *lockCluster) clientAddress(n int) string { return fmt.Sprint("127.0.0.1:", c.base+n) }

func (c *lockCluster) startNode(n int, dataDir string, flags ...string) (kill func()) {
	p := c.process(c.kvnode, append(flags, fmt.Sprint("--id=n", n), "--data-dir="+dataDir, "--listen-client="+c.clientAddress(n),
		"--listen-raft="+c.raftAddress(n), fmt.Sprint("--listen-http=127.0.0.1:", c.base+200+n))...).start()
	kill = func() { _, _ = p.Process.Kill(), p.Wait() }
	c.t.Cleanup(kill)
	return kill
}

func (c *lockCluster) eventually(args ...string) {
	c.await(strings.Join(args, " "), func() bool { return c.process(c.path, args...).exitCode() == 0 })
}

// userClient returns a client whose user has only the permissions that the guide lists.
func (c *lockCluster) userClient() *client.Client {
	c.env = append(c.env, "KVCLIENT_TOKEN="+c.admin("auth", "enable"))
	c.admin("role", "set", "worker", "--read", "job#*", "--write", "job#*", "--write", "data/*")
	c.admin("user", "set", "worker", "worker")
	user, err := client.Open(c.t.Context(), client.WithEndpoints(c.endpoints), client.WithToken(c.admin("token", "create", "worker")),
		client.WithLogger(slog.New(slog.NewTextHandler(&c.log, nil))))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = user.Close(c.t.Context()) })
	return user
}

// If the client is not permitted to delete a lock's key, it must stop renewing the lock. Otherwise
// the lock would be held forever.
func (c *lockCluster) requireDeniedReleaseEndsRenewal(ctx context.Context, user *client.Client) {
	c.admin("role", "set", "temporary", "--read", "temp/*", "--write", "temp/*")
	c.admin("user", "set", "worker", "worker", "temporary")
	ttl := client.LockTTL(client.MaxLockTTL / 2)
	denied, err := user.Lock(ctx, "temp/a", ttl)
	require.NoError(c.t, err)
	sibling, err := user.Lock(ctx, "temp/b", ttl)
	require.NoError(c.t, err)
	c.admin("user", "set", "worker", "worker")
	require.ErrorIs(c.t, denied.Unlock(ctx), client.ErrNotAllowed)
	c.await("the registration to be abandoned", func() bool { return sibling.Context().Err() != nil })
	require.ErrorContains(c.t, context.Cause(sibling.Context()), "could not be released")
}

func TestLocksAcrossRestartNodeReplacementAndRestore(t *testing.T) {
	slow.Test(t)
	c := &lockCluster{kvnode: clustertest.Build(t), base: freeport.Block(t)}
	c.jobFixture = &jobFixture{dir: clustertest.TempDir(t), binary: &binary{t: t, path: clustertest.BuildClient(t),
		endpoints: c.clientAddress(1) + "," + c.clientAddress(2), env: []string{"KVCLIENT_TIMEOUT=1m"}}}
	ctx, cancel := context.WithTimeout(t.Context(), jobTestTimeout)
	defer cancel()
	killFirst := c.startNode(1, "n1", "--initial-cluster=n1="+c.raftAddress(1))
	c.eventually("lock", "ready", "--", "true")
	user, ttl := c.userClient(), client.LockTTL(client.MaxLockTTL)

	_, err := user.TryLock(ctx, "forbidden", ttl)
	require.ErrorIs(t, err, client.ErrNotAllowed)
	c.requireDeniedReleaseEndsRenewal(ctx, user)
	presence, err := user.Put(ctx, "data/presence", nil, client.Ephemeral())
	require.NoError(t, err)
	holder, err := user.Lock(ctx, "job", ttl)
	require.NoError(t, err)
	handOverAfter := func(event func()) {
		next := make(chan *client.Lock)
		go func() { l, _ := user.Lock(ctx, "job", ttl); next <- l }()
		c.await("the waiter", func() bool { return strings.Count(c.admin("list", "job#"), "job#") == 2 })
		event()
		_, err := holder.Increment(holder.Context(), "data/count", 1)
		require.NoError(t, err)
		require.NoError(t, holder.Unlock(ctx))
		holder = <-next
		require.NotNil(t, holder)
	}

	handOverAfter(func() {
		killFirst()
		killFirst = c.startNode(1, "n1")
	})
	killSecond := c.startNode(2, "n2", "--join")
	handOverAfter(func() {
		c.eventually("member", "add", "n2="+c.raftAddress(2))
		c.eventually("member", "promote", "n2")
		c.eventually("member", "remove", "n1")
		killFirst()
	})
	require.NoError(t, presence.Lifetime.Err())

	backup := filepath.Join(c.dir, "backup")
	c.admin("snapshot", "save", backup)
	killSecond()
	c.process(c.kvnode, "restore", backup, "--id=n1", "--data-dir=restored", "--initial-cluster=n1="+c.raftAddress(1)).requireExit(0, "")
	c.startNode(1, "restored")
	c.await("the losses", func() bool { return holder.Context().Err() != nil && presence.Lifetime.Err() != nil })
	require.ErrorContains(t, context.Cause(presence.Lifetime), "restored")
	_, err = holder.Increment(ctx, "data/count", 1)
	require.ErrorIs(t, err, client.ErrLockLost)
	require.Equal(t, "data/count\t2", c.admin("list", "", "--values"))

	_, err = user.TryLock(ctx, "job", ttl)
	require.ErrorIs(t, err, client.ErrLocksSuspended)
	go func() {
		c.await("the log line", func() bool { return strings.Contains(c.log.String(), "suspended") })
		cancel()
	}()
	_, err = user.Lock(ctx, "job", ttl)
	require.ErrorIs(t, err, client.ErrLocksSuspended)
	require.ErrorIs(t, err, context.Canceled)
}

// Both commands hold something that a watch guards, and that watch ends when it is denied.
func TestHoldersDetectADeletionAfterAPermissionIsRestored(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	root, f := newJobFixture(t, c), newJobFixture(t, c)
	root.env = append(root.env, "KVCLIENT_TOKEN="+root.admin("auth", "enable"))
	permit := func() { root.admin("role", "set", "worker", "--write", f.name+"*") }
	permit()
	root.admin("user", "set", "worker", "worker")
	f.env = append(f.env, "KVCLIENT_TOKEN="+root.admin("token", "create", "worker"))
	lock := f.locked(treeScript, "--ttl=1m").start()
	put := f.process(f.path, "put", "--ephemeral", f.name, "up", "--ttl=1m").start()
	f.pid("started")
	f.awaitOutput(&put.stdout, "OK")

	root.admin("role", "set", "worker", "--write", "other")
	f.awaitOutput(&put.stderr, "goes unnoticed")
	permit()
	root.admin("delete", f.name)
	root.admin("delete", strings.Split(root.admin("holder", f.name), "\t")[1])
	put.requireExit(exitUnavailable, "deleted or overwritten")
	lock.requireExit(exitUnknown, "the lock's key was deleted")
}
