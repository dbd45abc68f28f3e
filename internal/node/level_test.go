package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
	"github.com/stretchr/testify/require"
)

// A cluster of nodes that all know a level comes to it by itself, and no older version can use its data any more.
func TestANewClusterRises(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	for _, m := range c.nodes {
		require.Eventually(t, func() bool {
			s, err := m.status(t.Context())
			return err == nil && s.GetFeatureLevel() == fsm.FeatureLevel
		}, patience, 20*time.Millisecond)
		b, err := os.ReadFile(filepath.Join(m.config.DataDir, identityFile))
		require.NoError(t, err)
		require.Contains(t, string(b), fmt.Sprintf(`"feature_level": %d`, fsm.FeatureLevel))
	}
	require.NoError(t, c.halt(c.nodes[0]))
	c.start(c.nodes[0])
	c.ready(c.nodes[0])
}

func TestFolderOfANewerVersionIsRefused(t *testing.T) {
	for text, want := range map[string]string{
		`{"format": 4, "id": "n1", "cluster_name": "c"}`:                     "start the newer version that wrote it",
		`{"format": 2, "feature_level": 9, "id": "n1", "cluster_name": "c"}`: "the cluster is at feature level 9",
		`{"id": "n1", "cluster_name": "c"}`:                                  "is damaged",
	} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, identityFile), []byte(text), 0o600))
		_, err := openFolder(dir, "n1", "c")
		require.ErrorContains(t, err, want)
		require.Equal(t, ExitDoNotRestart, ExitCode(err))
	}
}

func TestPeersThatAreTooOldAreRefused(t *testing.T) {
	p := newPeers(&Config{ID: "n1", ClusterName: "c"}, identity{})
	h := &kvoncev1.PeerHello{Protocol: helloProtocol, ClusterName: "c", NodeId: "n2", Version: "v1", FeatureLevel: 1}
	require.NoError(t, p.Check(h))
	p.identityChanged(func() identity { return identity{FeatureLevel: 2} })
	require.ErrorContains(t, p.Check(h), "node n2 (version v1) knows feature level 1, this cluster needs 2")
	h.FeatureLevel = 2
	require.NoError(t, p.Check(h))
}
