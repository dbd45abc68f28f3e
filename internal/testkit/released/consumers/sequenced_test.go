package consumers

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// checkSequencedWriteAppliesOnce sends one write to every node, whichever version it runs.
func checkSequencedWriteAppliesOnce(f *fixture, cluster *localcluster.Cluster, upgraded int) {
	key, secret := fmt.Sprint("sequenced-", upgraded), fmt.Sprintf("%032x", upgraded)
	r, body := f.postWithSecret(cluster.Nodes()[0], "/v1/clients/register?ttl=1h", secret)
	require.Equal(f.t, http.StatusOK, r.StatusCode, body)
	var registration struct {
		Client  string `json:"client_id"`
		Cluster string `json:"cluster_id"`
	}
	require.NoError(f.t, json.Unmarshal([]byte(body), &registration))
	write := fmt.Sprintf("/v1/incr/%s?cluster_id=%s&client_id=%s&sequence=1&first_outstanding=1&salt=0123456789abcdef",
		key, registration.Cluster, registration.Client)
	for _, node := range cluster.Nodes() {
		_, body := f.postWithSecret(node, write, secret)
		require.Equal(f.t, "1", body)
	}
	counter, err := f.Get(f.ctx, key)
	require.NoError(f.t, err)
	require.Equal(f.t, "1", string(counter.Value))
}

// postWithSecret repeats a request with a client's secret until a leader responds to it.
func (f *fixture) postWithSecret(node *localcluster.Node, path, secret string) (out *http.Response, body string) {
	f.await("a leader", func() bool {
		r, err := http.NewRequestWithContext(f.ctx, http.MethodPost, "http://"+node.HTTPAddress()+path, nil)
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
