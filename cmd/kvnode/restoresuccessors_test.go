//go:build unix

package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// restoredAs stores the backup of a cluster that was restored from c's latest point, and then ran.
func (c *storedCluster) restoredAs(id byte, location string) *storedCluster {
	next := *c
	next.state, next.location = c.state.Copy(), location
	next.state.Restore("shop", fsm.ID{id})
	next.reopen()
	next.addBase()
	next.addSegment()
	return &next
}

func TestLeavingOutASuccessorNeedsAPause(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	c.addSegment()
	elsewhere := c.restoredAs(0xee, t.TempDir())
	c.requireRejected(2, "--from-cluster ee00", "--backup-to", elsewhere.location)

	second := c.restoredAs(0xbb, c.location)
	c.requireRejected(2, "--from-cluster bb00", "--from-cluster=aa", "--cluster-token=2")
	c.requireRejected(2, "confirm that with --pause-consumers", "--from-cluster=aa", "--pause-consumers=false")
	require.Contains(t, c.restore("--from-cluster=aa", "--pause-consumers"),
		"lacks all writes after 2027-01-15T08:00:03.000Z. It forgets the message keys")
	c.restore("--from-cluster=bb")

	c.restoredAs(0xdd, c.location)
	second.restoredAs(0xcc, c.location)
	c.requireRejected(2, "--from-cluster cc00", "--from-cluster=aa")
	c.requireRejected(2, "--from-cluster cc00", "--from-cluster=dd")
}

func TestCloneDoesNotReplaceAClusterThatOutlivedIt(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	c.restoredAs(0xbb, c.location)
	c.addSegment()
	c.addSegment()
	_, out, _ := runMain(nil, "backup", "list", c.location)
	require.NotContains(t, out, "replaced")
	code, _, errs := runMain(nil, c.restoreArgs(t.TempDir(), []string{"--from-cluster=aa"})...)
	require.Zero(t, code, errs)
	require.Contains(t, errs, "warning: cluster bb00")
}

// addKeys stores one segment with a checkpoint.
func (c *storedCluster) addKeys(keys ...string) {
	entries := mapped(keys, func(key string) raft.Log {
		put := fsm.Command{Kind: fsm.Put, Op: fsm.Op{Kind: fsm.Put, Key: []byte(key)}}
		return c.apply(fsm.Item{Kind: fsm.ItemUnregistered, Command: put.Encode()})
	})
	_, err := c.history.PutSegment(c.t.Context(), entries, &history.Checkpoint{Revision: c.state.Revision(), Digest: c.state.Digest()})
	require.NoError(c.t, err)
}

func TestRestoreAsksWhichHistory(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	staging := *c
	staging.state = c.state.Copy()
	c.addKeys("order1")
	c.addKeys("order2")
	staging.addKeys("test", "test", "test")
	staging.addBase()
	c.requireRejected(1, "two histories")
	c.requireVerifies(1, "two histories", "--max-age=1h")
	c.restore("--to-index=1")

	_, out, _ := runMain(nil, "backup", "list", c.location)
	names := regexp.MustCompile(`\S+\.log`).FindAllString(out, -1)
	require.Len(t, names, 2)
	c.requireVerifies(0, "2 keys", "--history", names[0])
	c.requireVerifies(0, "1 keys", "--history", names[1])
	c.requireRejected(2, "remove --pause-consumers=false", "--history", names[0], "--pause-consumers=false")
	first := c.restore("--history", names[0])
	require.Contains(t, first, "keys     2")
	samePoint := strings.Fields(regexp.MustCompile(`--from-cluster .*`).FindString(first))
	require.Equal(t, newClusterLine.FindString(first), newClusterLine.FindString(c.restore(samePoint...)))
}

func TestVerifyNamesTheSuccessorOfAReplacedCluster(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	c.restoredAs(0xbb, c.location)
	warnings := func(flags ...string) string {
		code, _, errs := runMain(nil, append([]string{"backup", "verify", c.location}, flags...)...)
		require.Zero(t, code, errs)
		return errs
	}
	require.Contains(t, warnings("--from-cluster=aa", "-o=json"), "--from-cluster bb00")
	c.requireVerifies(1, "--from-cluster bb00", "--from-cluster=aa", "--max-age=1ns")
	require.NotContains(t, warnings("--from-cluster=bb"), "warning:")
	require.NotContains(t, warnings(), "warning:", "the successor is verified too")

	c.addSegment()
	c.addSegment()
	require.NotContains(t, warnings("--from-cluster=aa"), "warning:", "the cluster has outlived its clone")
}
