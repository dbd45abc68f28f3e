package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// lostCluster is a cluster that a test replaces by restoring or recovering its first node.
type lostCluster struct {
	*jobFixture
	cluster *localcluster.Cluster
	backup  string
}

func startLostCluster(t *testing.T, nodes int) *lostCluster {
	c := clustertest.Start(t, localcluster.Config{Nodes: nodes, Flags: clustertest.Steady()})
	f := newJobFixture(t, c)
	f.name = "payout"
	return &lostCluster{jobFixture: f, cluster: c, backup: filepath.Join(f.dir, "backup")}
}

// replace stops the cluster, runs a kvnode command on its first node, and starts that node.
func (c *lostCluster) replace(prepare func(dataDir string), command ...string) (output string) {
	for _, n := range c.cluster.Nodes() {
		_, err := n.Kill(c.t.Context())
		require.NoError(c.t, err)
	}
	n := c.cluster.Nodes()[0]
	prepare(n.DataDir())
	out, err := exec.Command(clustertest.Build(c.t), append(command, "--id=n1", "--data-dir="+n.DataDir())...).CombinedOutput()
	require.NoError(c.t, err, "%s", out)
	require.NoError(c.t, n.Start(c.t.Context()))
	c.endpoints = n.ClientAddress()
	return string(out)
}

func (c *lostCluster) restore(flags ...string) (output string) {
	wipe := func(dataDir string) { require.NoError(c.t, os.RemoveAll(dataDir)) }
	members := "--initial-cluster=n1=" + c.cluster.Nodes()[0].RaftAddress()
	return c.replace(wipe, append([]string{"restore", c.backup, members}, flags...)...)
}

func (c *lostCluster) recover(flags ...string) (output string) {
	return c.replace(func(string) {}, append([]string{"recover", "--confirm"}, flags...)...)
}

// runPrintedSteps runs the kvclient commands that a restore or recovery has printed.
func (c *lostCluster) runPrintedSteps(output string) {
	steps := regexp.MustCompile(`(?m)^  kvclient .*$`).FindAllString(output, -1)
	require.NotEmpty(c.t, steps, output)
	script := strings.ReplaceAll(strings.Join(steps, "\n"), "kvclient", c.path)
	c.process("sh", "-ec", script).requireExit(0, "")
}

func TestRestorePausesAJobThatStartedAfterTheBackup(t *testing.T) {
	slow.Test(t)
	c := startLostCluster(t, 1)
	c.admin("snapshot", "save", c.backup)
	c.script(effectScript).requireExit(0, "")

	output := c.restore()
	p := c.script(effectScript).requireExit(exitLimit, "all consumers are paused")
	for _, advice := range []string{"restore", "kvclient inbox resume --all", "runbook.md#resume-after-a-restore-or-recovery"} {
		require.Contains(t, p.stderr.String(), advice)
	}
	c.admin("inbox", "stop", c.name, "key")
	c.admin("inbox", "resolve", c.name, "key", "--applied")
	c.runPrintedSteps(output)
	c.requireDoneOnce()
}

func TestNewClusterPausesConsumersUnlessToldOtherwise(t *testing.T) {
	slow.Test(t)
	for name, test := range map[string]struct {
		nodes   int
		replace func(*lostCluster, ...string) string
	}{
		"restore": {1, (*lostCluster).restore},
		"recover": {2, (*lostCluster).recover}, // With two voters, both have every acknowledged write.
	} {
		start := func(t *testing.T) *lostCluster {
			t.Parallel()
			c := startLostCluster(t, test.nodes)
			c.script(effectScript).requireExit(0, "")
			c.admin("inbox", "process", "--", "-it's mail", "1")
			c.admin("inbox", "pause", "held")
			c.admin("snapshot", "save", c.backup)
			return c
		}
		requireOnlyHeldIsPaused := func(c *lostCluster) {
			c.requireDoneOnce()
			c.admin("inbox", "process", "--", "-it's mail", "2")
			c.process(c.path, "inbox", "process", "held", "1").requireExit(exitLimit, "paused")
		}
		t.Run(name, func(t *testing.T) {
			c := start(t)
			output := test.replace(c)
			c.script(effectScript).requireExit(exitLimit, "all consumers are paused")
			c.runPrintedSteps(output)
			requireOnlyHeldIsPaused(c)
		})
		t.Run(name+" without the pause", func(t *testing.T) {
			c := start(t)
			require.Contains(t, test.replace(c, "--pause-consumers=false"), "Consumers are not paused")
			requireOnlyHeldIsPaused(c)
			c.process(c.path, "inbox", "process", "held", "1").requireExit(exitLimit, "the consumer is paused; retry")
		})
	}
}
