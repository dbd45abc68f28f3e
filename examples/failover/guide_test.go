package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const localClusterGuide = "docs/store/local-cluster.md"

func TestGuideShowsTheTestedCode(t *testing.T) {
	doctest.Excerpts(t, localClusterGuide, "examples/failover/guide_test.go")
}

func TestGuideKillsLeaders(t *testing.T) {
	slow.Test(t)
	installKvnode(t)
	clustertest.Exclusive(t)
	checkCounter(t, startFailingCluster(t, t.TempDir(), freeport.Block(t)))
}

func TestGuideResetsTheLocalCluster(t *testing.T) {
	slow.Test(t)
	installKvnode(t)
	clustertest.Exclusive(t)
	dir, basePort := t.TempDir(), freeport.Block(t)
	countStart := func(name string, want int64) {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			r, err := startFailingCluster(t, dir, basePort).Increment(ctx, "starts", 1)
			require.NoError(t, err)
			require.Equal(t, want, r.Value)
		})
	}
	t.Run("returns at once", func(t *testing.T) { startFailingCluster(t, t.TempDir(), basePort) })
	countStart("new", 1)
	countStart("restarted", 2)
	reset := exec.Command("sh", "-ec", doctest.Blocks(t, localClusterGuide, "reset-local")[0].Text)
	reset.Dir = dir
	require.NoError(t, reset.Run())
	countStart("reset", 1)
}

func installKvnode(t *testing.T) {
	bin := t.TempDir()
	require.NoError(t, os.Symlink(clustertest.Build(t), filepath.Join(bin, "kvnode")))
	t.Setenv("PATH", bin+string(filepath.ListSeparator)+os.Getenv("PATH"))
}

// Users copy the functions below, so they use only the standard library and package client.

func startFailingCluster(t *testing.T, dir string, basePort int) *client.Client {
	cluster := exec.Command("kvnode", "local", "--base-port", fmt.Sprint(basePort), "--kill-leader-every", "2s")
	cluster.Dir, cluster.Stdout, cluster.Stderr = dir, t.Output(), t.Output()
	if err := cluster.Start(); err != nil {
		t.Fatal(err)
	}
	stop := func() { _ = cluster.Process.Signal(syscall.SIGTERM) }
	if deadline, ok := t.Deadline(); ok { // A test that times out runs no cleanup.
		time.AfterFunc(time.Until(deadline)-time.Second, stop)
	}
	t.Cleanup(func() {
		stop()
		if err := cluster.Wait(); err != nil {
			t.Error("kvnode local:", err)
		}
	})
	endpoints := fmt.Sprintf("127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", basePort+1, basePort+2, basePort+3)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints(endpoints), client.WithEagerRegistration())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		c.Close(ctx)
	})
	return c
}

func checkCounter(t *testing.T, c *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	terms := map[uint64]bool{}
	for calls := int64(1); len(terms) < 3; calls++ {
		r, err := c.Increment(ctx, "counter", 1)
		if err != nil {
			t.Fatal(err)
		}
		if r.Value != calls {
			t.Fatalf("the counter is %d after %d calls", r.Value, calls)
		}
		terms[r.Term] = true
	}
}
