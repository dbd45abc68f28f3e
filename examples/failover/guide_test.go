package main

import (
	"context"
	"fmt"
	"os/exec"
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
	doctest.Excerpts(t, localClusterGuide, "kvoncetest/manual_test.go")
}

func TestGuideResetsTheLocalCluster(t *testing.T) {
	slow.Test(t)
	clustertest.Build(t)
	clustertest.Exclusive(t)
	dir, basePort := t.TempDir(), freeport.Block(t)
	countStart := func(name string, want int64) {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			r, err := startLocalCluster(t, dir, basePort).Increment(ctx, "starts", 1)
			require.NoError(t, err)
			require.Equal(t, want, r.Value)
		})
	}
	countStart("new", 1)
	countStart("restarted", 2)
	reset := exec.Command("sh", "-ec", doctest.Blocks(t, localClusterGuide, "reset-local")[0].Text)
	reset.Dir = dir
	require.NoError(t, reset.Run())
	countStart("reset", 1)
}

func startLocalCluster(t *testing.T, dir string, basePort int) *client.Client {
	cluster := exec.Command(clustertest.Build(t), "local", "--base-port", fmt.Sprint(basePort))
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
