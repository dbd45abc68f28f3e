package localcluster

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The CA in a data directory is trusted only for the nodes of that directory's cluster.
func TestLocalCAIsTrustedOnlyForOwnNodes(t *testing.T) {
	dir := t.TempDir()
	c, err := New(Config{Binary: "kvnode", Nodes: 3, BasePort: 4100, DataDir: dir, Secure: true})
	require.NoError(t, err)
	require.Empty(t, AuthorityFor(dir, c.Endpoints()), "the data directory is still empty")
	f, err := openDataDir(&c.config)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.Empty(t, AuthorityFor(dir, c.Endpoints()), "TLS is not enabled yet")
	require.Empty(t, c.Authority())
	require.NoError(t, c.setUpTLS())
	require.Equal(t, filepath.Join(dir, "certs", "ca.crt"), c.Authority())
	require.Equal(t, c.Authority(), AuthorityFor(dir, c.Endpoints()))
	require.Equal(t, c.Authority(), AuthorityFor(dir, []string{"localhost:4103"}))
	for _, foreign := range []string{"127.0.0.1:4100", "127.0.0.1:4104", "10.0.0.1:4101", "example.com:4101", "127.0.0.1:http", "nonsense"} {
		require.Empty(t, AuthorityFor(dir, []string{"127.0.0.1:4101", foreign}), foreign)
	}
	require.Empty(t, AuthorityFor(dir, nil))
	require.Contains(t, c.nodes[1].args(), "--tls-key="+filepath.Join(dir, "certs", "n2.key"))

	again, err := New(Config{Binary: "kvnode", Nodes: 3, BasePort: 4100, DataDir: dir})
	require.NoError(t, err)
	require.NoError(t, again.setUpTLS())
	require.Equal(t, c.Authority(), again.Authority(), "TLS must stay enabled for the data directory")
}
