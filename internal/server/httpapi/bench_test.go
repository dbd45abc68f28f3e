package httpapi

import (
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// BenchmarkSequencedWrites compares sequenced puts with puts that have an Idempotency-Key. They
// write 100-byte values to new keys of a three-process cluster, with 256 requests in flight.
func BenchmarkSequencedWrites(b *testing.B) {
	for _, via := range []string{"leader", "follower"} {
		b.Run(via, func(b *testing.B) {
			c := clustertest.Start(b, localcluster.Config{Flags: clustertest.Steady()})
			node := clustertest.WaitReady(b, c)
			if via == "follower" {
				node = slices.DeleteFunc(c.Nodes(), func(n *localcluster.Node) bool { return n == node })[0]
			}
			compareWrites(b, node)
		})
	}
}

func compareWrites(b *testing.B, node *localcluster.Node) {
	const inFlight = 256
	connections := &http.Transport{MaxIdleConnsPerHost: inFlight}
	defer connections.CloseIdleConnections()
	base := "http://" + node.HTTPAddress() + "/v1/kv/"
	// Each client has one write in flight, which acknowledges the one before it.
	clients := make(chan httpClient, inFlight)
	for range inFlight {
		clients <- newHTTPClient(b, proxyTo(node)).registered("ttl=1h")
	}
	keyed := clustertest.Way{Name: "keyed", Call: func(i int64) error {
		return putValue(connections, fmt.Sprint(base, "keyed-", i), "Idempotency-Key", rand.Text())
	}}
	sequenced := clustertest.Way{Name: "sequenced", Call: func(i int64) error {
		c := <-clients
		defer func() { c.first++; clients <- c }()
		target := fmt.Sprintf("%ssequenced-%d?cluster_id=%s&client_id=%s&sequence=%d&first_outstanding=%[5]d&salt=%x",
			base, i, c.clusterID, c.clientID, c.first, rand.Text()[:8])
		return putValue(connections, target, secretHeader, c.secret)
	}}
	require.NoError(b, sequenced.Call(0))
	clustertest.Compare(b, keyed, sequenced)
}

func putValue(connections *http.Transport, target, header, value string) error {
	r, err := http.NewRequest(http.MethodPut, target, strings.NewReader(strings.Repeat("v", 100)))
	if err != nil {
		return err
	}
	r.Header.Set(header, value)
	out, err := connections.RoundTrip(r)
	if err != nil {
		return err
	}
	defer func() { _ = out.Body.Close() }()
	body, err := io.ReadAll(out.Body)
	if out.StatusCode != http.StatusCreated {
		return fmt.Errorf("%s: %s", out.Status, body)
	}
	return err
}
