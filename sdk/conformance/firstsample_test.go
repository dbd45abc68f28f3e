//go:build unix

package conformance

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// testFirstSample runs the guide's first block of a language, and kills the leader between a write
// and its response.
func testFirstSample(t *testing.T, language string, run func(guide)) {
	c := clustertest.Start(t, localcluster.Config{Nodes: 3})
	blocks := doctest.AllBlocks(t, sharedGuide)
	sample := blocks[slices.IndexFunc(blocks, func(b doctest.Block) bool { return b.Language == language })].Text
	var killed atomic.Bool
	for i, documented := range localAddress.FindAllString(sample, -1) {
		sample = strings.Replace(sample, documented, killingProxy(t, c, c.Nodes()[i], &killed), 1)
	}
	run(guide{runnable: sample, prints: []string{"clicks 1000"}})
	require.True(t, killed.Load(), "the sample made no 500th write")

	// The console's pages show these two responses.
	node, _, err := c.Leader(t.Context())
	require.NoError(t, err)
	leader := "http://" + node.HTTPAddress()
	var registry struct{ Clients []struct{ ID string } }
	getJSON(t, leader+"/v1/clients", &registry)
	require.Len(t, registry.Clients, 1)
	var shown struct {
		Responses []struct{ Sequence, Outcome string }
	}
	getJSON(t, leader+"/v1/clients/show?id="+registry.Clients[0].ID, &shown)
	require.Equal(t, []struct{ Sequence, Outcome string }{{"1000", "applied"}}, shown.Responses)
}

// killingProxy returns the address of a proxy for a node. The first of the proxies that forwards the
// 500th write kills the leader instead of responding.
func killingProxy(t *testing.T, c *localcluster.Cluster, n *localcluster.Node, killed *atomic.Bool) string {
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.HTTPAddress()})
	node.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	server := newServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("sequence") != "500" || killed.Swap(true) {
			node.ServeHTTP(w, r)
			return
		}
		node.ServeHTTP(httptest.NewRecorder(), r)
		_, err := c.KillLeader(t.Context())
		assert.NoError(t, err)
		panic(http.ErrAbortHandler)
	}))
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func getJSON(t *testing.T, address string, into any) {
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, address, nil)
	require.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	require.NoError(t, json.NewDecoder(response.Body).Decode(into))
}
