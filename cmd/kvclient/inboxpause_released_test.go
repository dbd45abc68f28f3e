package main

import (
	"errors"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestConsumersCanStartPausedOnDataFromOlderReleases(t *testing.T) {
	slow.Test(t)
	for _, version := range slow.OldestAndNewest(released.Versions) {
		t.Run(version, func(t *testing.T) {
			dir := clustertest.TempDir(t)
			programs, err := released.Build(t.Context(), version, dir)
			if errors.Is(err, released.ErrNoHistory) {
				t.Skip(err)
			}
			require.NoError(t, err)
			// With two voters, both nodes have every acknowledged write.
			c, stop := clustertest.StartUntil(t, localcluster.Config{Binary: programs.Node, Nodes: 2, Flags: clustertest.Steady()})
			u, n, backup := newInboxUser(t, c, ""), c.Nodes()[0], filepath.Join(dir, "backup")
			old := &binary{t: t, path: programs.Client, endpoints: u.endpoints}
			old.mustRun("", "inbox", "process", "payments", "old")
			hasBackups := released.Levels[version] >= 2
			if hasBackups {
				old.mustRun("", "snapshot", "save", backup)
			}
			stop()

			requirePausedStart(u, n, n.DataDir(), "recover", "--confirm")
			if hasBackups {
				requirePausedStart(u, n, filepath.Join(dir, "restored"), "restore", backup, "--initial-cluster=n1="+n.RaftAddress())
			}
		})
	}
}

// requirePausedStart runs a kvnode command that creates a cluster. It then starts a node that uses
// the data directory dir and the addresses of node n.
func requirePausedStart(u *inboxUser, n *localcluster.Node, dir string, command ...string) {
	t, kvnode := u.t, clustertest.Build(u.t)
	out, err := exec.Command(kvnode, append(command, "--id=n1", "--data-dir="+dir)...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	_, name, _ := strings.Cut(string(out), "(")
	name, _, _ = strings.Cut(name, ")")
	node := exec.Command(kvnode, "--parent-pipe", "--id=n1", "--data-dir="+dir, "--cluster-name="+name,
		"--initial-cluster=n1="+n.RaftAddress(),
		"--listen-client="+n.ClientAddress(), "--listen-raft="+n.RaftAddress(), "--listen-http="+n.HTTPAddress())
	node.Stderr = t.Output()
	parent, err := node.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, node.Start())
	defer func() { _, _ = parent.Close(), node.Wait() }()

	u.cli(exitOK, "inbox get payments old --timeout 1m")
	for _, consumer := range []string{"payments", "unseen"} {
		require.Contains(t, u.run("", "inbox", "process", consumer, "new").stderr, "paused")
	}
	u.cli(exitOK, "inbox resume --all")
	require.Equal(t, "OK\n", u.cli(exitOK, "inbox process payments new").stdout)
	require.Equal(t, "duplicate\n", u.cli(exitOK, "inbox process payments old").stdout)
}
