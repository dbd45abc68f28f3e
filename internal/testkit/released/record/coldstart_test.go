package main

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The tests in this file run the releases' binaries instead of loading recorded directories, because
// the directories of a cluster hold its members' ports, which may be in use.

func buildRelease(t *testing.T, version string) released.Programs {
	programs, err := released.Build(t.Context(), version, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	return programs
}

// oldCluster is a release, and the feature level at which its cluster serves.
type oldCluster struct {
	version string
	level   uint32
}

// heldAtSix has a saved hold, which the current version overrides.
var heldAtSix = oldCluster{released.V0100, 6}

func unheld(version string) oldCluster { return oldCluster{version, released.Levels[version]} }

func (o oldCluster) String() string {
	return fmt.Sprintf("%s at level %d", released.Numbers[o.version], o.level)
}

// start builds the release, and starts a new cluster of it. A snapshot discards nearly the whole log.
func (o oldCluster) start(t *testing.T) (*cluster, released.Programs) {
	programs := buildRelease(t, o.version)
	flags := []string{"--trailing-entries=5"}
	if o != unheld(o.version) {
		flags = append(flags, fmt.Sprint("--hold-feature-level=", o.level))
	}
	return startCluster(t, programs, o.level, flags...), programs
}

// stepsByLevel lists the steps that each feature level added, starting with level 1.
var stepsByLevel = []struct{ writes, reads []step }{
	{session, reads}, {levelTwo, nil}, {levelThree, levelThreeReads}, {levelFour, levelFourReads},
	{levelFive, nil}, {levelSix, levelSixReads}, {levelSeven, levelSevenReads}, {levelEight, levelEightReads},
}

// writeSession runs the writes that a feature level supports. It returns the requests that read the
// data back, and those that repeat a write and must be deduplicated.
func writeSession(t *testing.T, n *node, level uint32) (checks []step) {
	var writes []step
	for _, added := range stepsByLevel[:min(int(level), len(stepsByLevel))] {
		writes, checks = append(writes, added.writes...), append(checks, added.reads...)
	}
	// The steps that follow a transfer could find no leader.
	writes = slices.DeleteFunc(writes, func(s step) bool { return strings.HasSuffix(s.Request, "transfer-leader") })
	_, err := n.exchanges(within(t), writes)
	require.NoError(t, err)
	return append(checks, slices.DeleteFunc(writes, func(s step) bool { return s.Key == "" })...)
}

var (
	// countedOnce and processedOnce each add 1 to the key that countedKey reads.
	countedOnce   = step{Request: "POST /v1/incr/counted", Key: "counted"}
	processedOnce = step{Request: "POST /v1/inbox/process/counter/counted",
		Input: `{"txn":{"then":[{"increment":{"key":"counted","by":1}}]}}`}
	countedKey = step{Request: "GET /v1/kv/counted"}
)

// requireCountedOnce sends two writes, of which only the first deliveries in a test may be applied.
func requireCountedOnce(t *testing.T, n *node) {
	t.Helper()
	for _, s := range []step{countedOnce, processedOnce} {
		require.NoError(t, n.awaitStep(within(t), s, hasCode(http.StatusOK)))
	}
	count, err := n.must(within(t), countedKey)
	require.NoError(t, err)
	require.Equal(t, "2", count)
}

// Two of a release's three nodes restart on the current version. The third has missed all writes,
// so it must later catch up from a snapshot that the release took.
func TestClusterOfEarlierReleaseStartsWithOneNodeAbsent(t *testing.T) {
	current := buildCurrent(t)
	cases := []oldCluster{heldAtSix}
	for _, version := range slow.OldestAndNewest(released.Versions) {
		cases = append(cases, unheld(version))
	}
	for _, old := range cases {
		t.Run(old.String(), func(t *testing.T) {
			c, _ := old.start(t)
			recorded := writeWithoutThirdNode(t, c, old.level)
			c.stop(0, 1)

			first, second := c.launch(0, current), c.launch(1, current)
			for _, n := range []*node{first, second} {
				requireReadyAtMinimumLevel(t, n)
			}
			requireSameResponses(t, first, recorded, "node")
			requireCountedOnce(t, second)

			third := c.launch(2, current)
			c.awaitServing(fsm.MinServingLevel)
			c.awaitEqualStates(first, third)
			_, err := third.must(within(t), step{Request: "kvclient member transfer-leader --to n3"})
			require.NoError(t, err)
			c.awaitServing(fsm.MinServingLevel)
			requireSameResponses(t, third, recorded, "node")
			requireCountedOnce(t, third)
		})
	}
}

// writeWithoutThirdNode leaves the first two nodes with a snapshot and later log entries. It returns
// the cluster's responses to reads and retries.
func writeWithoutThirdNode(t *testing.T, c *cluster, level uint32) []exchange {
	c.stop(2)
	n, ctx := c.nodes[0], within(t)
	require.NoError(t, n.awaitStep(ctx, countedOnce, hasCode(http.StatusOK))) // waits for any election
	checks := writeSession(t, n, level)
	if level >= 3 {
		require.NoError(t, n.await(ctx, "GET /metrics", hasArchived))
	}
	for _, running := range c.nodes[:2] {
		require.NoError(t, running.await(ctx, "kvnode admin snapshot", hasCode(0)))
	}
	requireCountedOnce(t, n)
	recorded, err := n.exchanges(ctx, checks)
	require.NoError(t, err)
	for _, e := range recorded[:len(reads)] {
		require.Contains(t, []int{0, http.StatusOK}, e.Code, "the release lacks the data: %s: %s", e.Request, e.Text)
	}
	return recorded
}

// requireReadyAtMinimumLevel checks the level as soon as the node is ready, without waiting for it.
func requireReadyAtMinimumLevel(t *testing.T, n *node) {
	require.NoError(t, n.await(within(t), "GET /readyz", hasCode(http.StatusOK)))
	metrics, err := n.do(within(t), step{Request: "GET /metrics"})
	require.NoError(t, err)
	require.True(t, atLeastLevel(fsm.MinServingLevel)(metrics), "the node is ready with %s", levelMetric.FindString(metrics.Text))
}

// A rolling upgrade of a cluster below the minimum level stops at the first node, and can be undone.
func TestNodeUpgradedByMistakeStaysUnreadyAndCanBeDowngraded(t *testing.T) {
	current := buildCurrent(t)
	for _, old := range []oldCluster{unheld(released.V030), heldAtSix} {
		t.Run(old.String(), func(t *testing.T) {
			c, programs := old.start(t)
			requireCountedOnce(t, c.nodes[0])
			c.stop(2)

			upgraded := c.launch(2, current)
			require.NoError(t, upgraded.await(within(t), "GET /readyz?verbose", explainsLevel))
			requireCountedOnce(t, c.nodes[0])
			missed := step{Request: "POST /v1/incr/missed", Key: "missed"}
			require.NoError(t, c.nodes[0].awaitStep(within(t), missed, hasCode(http.StatusOK)))
			readiness, err := upgraded.do(within(t), step{Request: "GET /readyz"})
			require.NoError(t, err)
			require.Equal(t, http.StatusServiceUnavailable, readiness.Code)
			c.stop(2)

			downgraded := c.launch(2, programs)
			c.awaitServing(old.level)
			c.awaitEqualStates(c.nodes[0], downgraded)
			requireCountedOnce(t, downgraded)
		})
	}
}

func explainsLevel(readiness result) bool {
	return readiness.Code == http.StatusServiceUnavailable && strings.Contains(readiness.Text, "feature level")
}
