//go:build linux

package fault_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
)

// On a busy machine, a node can exit on a stalled disk before it has acknowledged anything. Its
// older copy is then not outdated, and the node rightly accepts it.
func TestOlderCopyWaitsForANodeThatExitedWhileCatchingUp(t *testing.T) {
	e := startNodes(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	keepWriting(t, e.Cluster)
	targets := e.Cluster.Nodes()[:1]
	failNextStart(t, targets[0])

	f := fault.OlderCopy(fault.Anyone)
	require.NoError(t, f.Inject(ctx, e, targets))
	require.NoError(t, f.Heal(ctx, e, targets), "the node must reject the copy")
}

func keepWriting(t *testing.T, c *cluster.Cluster) {
	k, err := client.Open(t.Context(), c.ClientOptions()...)
	require.NoError(t, err)
	var writer sync.WaitGroup
	writer.Go(func() {
		for t.Context().Err() == nil {
			_, _ = k.Increment(t.Context(), "n", 1) // The fault may interrupt any write.
		}
	})
	t.Cleanup(func() {
		writer.Wait()
		_ = k.Close(t.Context())
	})
}

// failNextStart makes a node's next process exit at once. Later ones run normally.
func failNextStart(t *testing.T, n *cluster.Node) {
	wrapper := filepath.Join(t.TempDir(), "kvnode")
	script := fmt.Sprintf("#!/bin/sh\nmkdir \"$0.failed\" 2>/dev/null && exit 1\nexec %q \"$@\"\n", n.Binary())
	require.NoError(t, os.WriteFile(wrapper, []byte(script), 0o700))
	n.SetBinary(wrapper)
}
