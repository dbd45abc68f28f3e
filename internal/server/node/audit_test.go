package node

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A client's write is in the audit log by the time the node has stopped.
func TestAuditLogIdentifiesTheCaller(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	m.config.Audit = audit.Options{File: filepath.Join(t.TempDir(), "audit.log"), Writes: true}
	c.start(m)
	c.ready(m)
	out, err := kvoncev1.NewKVClient(m.conn).Call(t.Context(), &kvoncev1.CallRequest{Request: memcluster.Put("k", "v")})
	require.NoError(t, err)
	require.Equal(t, kvoncev1.Code_OK, out.GetResponse().GetCode())
	require.NoError(t, c.halt(m))
	text, err := os.ReadFile(m.config.Audit.File)
	require.NoError(t, err)
	var e audit.Event
	require.NoError(t, json.Unmarshal(text, &e), "%s", text)
	host, _, err := net.SplitHostPort(e.Address)
	require.NoError(t, err)
	require.Equal(t, []string{"127.0.0.1", m.config.ID, "write", "k"}, append([]string{host, e.Node, e.Action}, e.About...))
}
