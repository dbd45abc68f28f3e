package consumers

import (
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/localcluster"
)

// checkSequencedWritesFail checks that no node runs the HTTP request of a registered client below
// feature level 4. A released node would otherwise run it without deduplication. The first
// nodes, as many as upgraded, run the current version.
func checkSequencedWritesFail(f *fixture, cluster *localcluster.Cluster, upgraded int) {
	for i, node := range cluster.Nodes() {
		status, err := node.Status(f.ctx)
		require.NoError(f.t, err)
		sequence := fmt.Sprintf("?cluster_id=%s&client_id=1&sequence=1&first_outstanding=1&salt=0123456789abcdef",
			hex.EncodeToString(status.GetIncarnation()))
		write, register := http.StatusBadRequest, http.StatusNotFound
		if i < upgraded {
			write, register = http.StatusNotImplemented, http.StatusNotImplemented
		}
		require.Equal(f.t, write, f.sendAsClient(http.MethodPut, node, "/v1/kv/sequenced"+sequence))
		require.Equal(f.t, write, f.sendAsClient(http.MethodPost, node, "/v1/inbox/process/sequenced/m"+sequence))
		require.Equal(f.t, register, f.sendAsClient(http.MethodPost, node, "/v1/clients/register"))
	}
	_, err := f.Get(f.ctx, "sequenced")
	require.ErrorIs(f.t, err, client.ErrNotFound)
}

// sendAsClient sends a request with a client's secret until the node has a leader, and returns the
// status. The response must not claim to resolve a sequence number.
func (f *fixture) sendAsClient(method string, node *localcluster.Node, path string) (status int) {
	f.await("a leader", func() bool {
		r, err := http.NewRequestWithContext(f.ctx, method, "http://"+node.HTTPAddress()+path, strings.NewReader("{}"))
		require.NoError(f.t, err)
		r.Header.Set("Kvonce-Secret", strings.Repeat("5e", 16))
		r.Close = true // the test restarts the nodes
		out, err := http.DefaultClient.Do(r)
		require.NoError(f.t, err)
		require.NoError(f.t, out.Body.Close())
		require.Empty(f.t, out.Header.Get("Kvonce-Index"))
		status = out.StatusCode
		return status != http.StatusServiceUnavailable
	})
	return status
}
