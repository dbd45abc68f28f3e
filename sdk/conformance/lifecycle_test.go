//go:build unix

package conformance

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// history tracks what clients have recorded in a cluster. These records must survive every
// maintenance operation.
type history struct {
	cluster *cluster
	clients []*client
	records []string // Each string is used as a consumer name, a counter key and an idempotency key.
}

// newHistory creates clients that know all nodes, including the spare one, and never reconnect.
func newHistory(t *testing.T, c *cluster, drivers []*driver) *history {
	h := &history{cluster: c}
	endpoints := append(c.urls(), "https://"+c.spare().HTTPAddress())
	for _, d := range drivers {
		h.clients = append(h.clients, connect(t, d, c, object{"endpoints": endpoints}))
	}
	return h
}

// extend makes each client complete one message, leave another message uncertain, and increment a
// counter.
func (h *history) extend(t *testing.T) {
	for _, c := range h.clients {
		name := rand.Text()
		completed := c.once(name, "completed", returning(name))
		completed.returns(name)
		require.Equal(t, 1, count("effect", completed))
		require.Equal(t, h.cluster.message(t, name, "completed").Fence, completed.started().Fence)
		c.once(name, "uncertain", raising("raise", "the bank timed out")).failsWith(failure{Kind: "handler"})
		incrementOnce(c, name)
		h.records = append(h.records, name)
	}
}

// incrementOnce increments a counter with an idempotency key. It specifies the amount explicitly,
// because only some SDKs send the default amount, and the cluster treats requests with and without
// the amount as different.
func incrementOnce(c *client, name string) {
	c.increment(name, object{"by": "1", "idempotency_key": name}).returns("1")
}

// verify makes each client repeat all the operations of every client.
func (h *history) verify(t *testing.T) {
	for _, c := range h.clients {
		for _, name := range h.records {
			completed, failed := c.once(name, "completed"), c.once(name, "uncertain")
			completed.returns(name)
			failed.failsWith(uncertain)
			require.Zero(t, count("started", completed, failed))
			incrementOnce(c, name)
			require.Equal(t, "1", h.cluster.value(t, name))
		}
	}
}

func TestDurability(t *testing.T) {
	sdks := enabledSDKs(t)
	machine.take(t)
	// The low threshold ensures that some results are read from disk.
	c := startCluster(t, currentVersion(t), "--archive-records=4")
	h := newHistory(t, c, startDrivers(t, sdks, c))
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{{"a full restart", c.restart}, {"a member replacement", c.replaceLeader}, {"a restore", c.backUpAndRestore}} {
		h.extend(t)
		t.Log("verifying after", step.name)
		step.run(t)
		h.verify(t)
	}
	h.extend(t)
}

func (c *cluster) restart(t *testing.T) {
	c.kill(t, c.members...)
	c.start(t, c.members...)
}

// replaceLeader replaces the leader with the spare node.
func (c *cluster) replaceLeader(t *testing.T) {
	old, spare := clustertest.WaitReady(t, c.Cluster), c.spare()
	_, err := old.Stop(t.Context())
	require.NoError(t, err)
	require.NoError(t, spare.Start(t.Context()))
	for _, change := range [][]string{{"add", spare.ID() + "=" + spare.RaftAddress()}, {"promote", spare.ID()}, {"remove", old.ID()}} {
		eventually(t, "the leader accepts member "+change[0], func() bool {
			_, err := c.tryKvclient(append([]string{"member"}, change...)...)
			if err != nil {
				t.Log(err)
			}
			return err == nil
		})
	}
	c.members[slices.Index(c.members, old)] = spare
	clustertest.WaitReady(t, c.Cluster)
}

func (c *cluster) backUpAndRestore(t *testing.T) { c.restore(t, c.backUp(t)) }

// backUp returns the path of a new backup.
func (c *cluster) backUp(t *testing.T) string {
	backup := filepath.Join(c.dir, "backup")
	c.kvclient(t, "snapshot", "save", backup)
	return backup
}

// destroy kills the members and deletes their data.
func (c *cluster) destroy(t *testing.T) {
	c.kill(t, c.members...)
	for _, n := range c.members {
		require.NoError(t, os.RemoveAll(n.DataDir()))
	}
}

// wipe replaces the cluster with an empty one, which has the same addresses and new tokens.
func (c *cluster) wipe(t *testing.T) {
	c.destroy(t)
	c.start(t, c.members...)
	c.enableAuthentication(t)
	c.catchUp(t)
}

func (c *cluster) restore(t *testing.T, backup string) {
	c.destroy(t)
	for _, n := range c.members {
		restore := exec.Command(c.programs.Node, "restore", backup, "--id="+n.ID(), "--data-dir="+n.DataDir(), c.initialCluster(),
			"--pause-consumers=false")
		output, err := restore.CombinedOutput()
		require.NoError(t, err, "%s", output)
	}
	c.start(t, c.members...)
}
