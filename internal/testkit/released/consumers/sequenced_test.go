package consumers

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// checkSequencedWrites checks the HTTP writes of registered clients during an upgrade from a
// release. The first nodes, as many as upgraded, run the current version.
func checkSequencedWrites(f *fixture, cluster *localcluster.Cluster, version string, upgraded int) {
	if released.Levels[version] < 4 {
		checkSequencedWritesFail(f, cluster, upgraded)
	} else {
		checkSequencedWriteAppliesOnce(f, cluster, upgraded)
	}
}

// checkSequencedWriteAppliesOnce sends one write to every node, whichever version it runs.
func checkSequencedWriteAppliesOnce(f *fixture, cluster *localcluster.Cluster, upgraded int) {
	key, secret := fmt.Sprint("sequenced-", upgraded), fmt.Sprintf("%032x", upgraded)
	r, body := f.sendWithSecret(http.MethodPost, cluster.Nodes()[0], "/v1/clients/register?ttl=1h", secret, "")
	require.Equal(f.t, http.StatusOK, r.StatusCode, body)
	var registration struct {
		Client  string `json:"client_id"`
		Cluster string `json:"cluster_id"`
	}
	require.NoError(f.t, json.Unmarshal([]byte(body), &registration))
	write := fmt.Sprintf("/v1/incr/%s?cluster_id=%s&client_id=%s&sequence=1&first_outstanding=1&salt=0123456789abcdef",
		key, registration.Cluster, registration.Client)
	for _, node := range cluster.Nodes() {
		_, body := f.sendWithSecret(http.MethodPost, node, write, secret, "")
		require.Equal(f.t, "1", body)
	}
	counter, err := f.Get(f.ctx, key)
	require.NoError(f.t, err)
	require.Equal(f.t, "1", string(counter.Value))
}

// checkSequencedWritesFail checks that no node runs the HTTP request of a registered client below
// feature level 4. A released node would otherwise run it without deduplication.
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

// sendAsClient sends a request that must be rejected, and returns the status. The response must not
// claim to resolve a sequence number.
func (f *fixture) sendAsClient(method string, node *localcluster.Node, path string) int {
	r, _ := f.sendWithSecret(method, node, path, strings.Repeat("5e", 16), "{}")
	require.Empty(f.t, r.Header.Get("Kvonce-Index"))
	return r.StatusCode
}

// sendWithSecret repeats a request with a client's secret until a leader responds to it.
func (f *fixture) sendWithSecret(
	method string, node *localcluster.Node, path, secret, input string,
) (out *http.Response, body string) {
	f.await("a leader", func() bool {
		r, err := http.NewRequestWithContext(f.ctx, method, "http://"+node.HTTPAddress()+path, strings.NewReader(input))
		require.NoError(f.t, err)
		r.Header.Set("Kvonce-Secret", secret)
		r.Close = true // the test restarts the nodes
		out, err = http.DefaultClient.Do(r)
		require.NoError(f.t, err)
		text, err := io.ReadAll(out.Body)
		require.NoError(f.t, errors.Join(err, out.Body.Close()))
		body = string(text)
		return out.StatusCode != http.StatusServiceUnavailable && out.StatusCode != http.StatusGatewayTimeout
	})
	return out, body
}
