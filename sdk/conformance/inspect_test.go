//go:build unix

package conformance

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// This file reads the cluster's state without an SDK, so that a bug in an SDK's reads cannot hide a
// bug in its writes.

type httpRequest struct {
	method, uri string
	header      http.Header
	body        []byte
}

type httpResponse struct {
	status int
	header http.Header
	body   []byte
}

// exchange repeats a request until a node returns a definitive response.
func (c *cluster) exchange(r httpRequest) (response httpResponse, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for i, urls := 0, c.urls(); ctx.Err() == nil; i++ {
		response, err = c.exchangeWith(ctx, urls[i%len(urls)], r)
		if err == nil && response.status != http.StatusServiceUnavailable && response.status != http.StatusGatewayTimeout {
			break
		}
		time.Sleep(pollEvery)
	}
	return response, err
}

func (c *cluster) exchangeWith(ctx context.Context, endpoint string, r httpRequest) (httpResponse, error) {
	request, err := http.NewRequestWithContext(ctx, r.method, endpoint+r.uri, bytes.NewReader(r.body))
	if err != nil {
		return httpResponse{}, err
	}
	request.Header = r.header
	response, err := c.http.Do(request)
	if err != nil {
		return httpResponse{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return httpResponse{response.StatusCode, response.Header, body}, err
}

func (c *cluster) asRoot(t *testing.T, method, uri, body string) httpResponse {
	t.Helper()
	header := http.Header{"Authorization": {"Bearer " + c.tokens["root"]}}
	response, err := c.exchange(httpRequest{method, uri, header, []byte(body)})
	require.NoError(t, err)
	return response
}

func (c *cluster) getJSON(t *testing.T, uri string, result any) {
	t.Helper()
	response := c.asRoot(t, http.MethodGet, uri, "")
	require.Equal(t, http.StatusOK, response.status, "%s: %s", uri, response.body)
	require.NoError(t, json.Unmarshal(response.body, result))
}

// missing is the placeholder that the value method returns for a key that does not exist.
const missing = "(missing)"

func (c *cluster) value(t *testing.T, key string) string {
	t.Helper()
	response := c.asRoot(t, http.MethodGet, "/v1/kv/"+url.PathEscape(key), "")
	if response.status == http.StatusNotFound {
		return missing
	}
	require.Equal(t, http.StatusOK, response.status, "%s", response.body)
	return string(response.body)
}

// message is the inbox's record of a message.
type message struct {
	State         string `json:"state"`
	Attempts      int    `json:"attempts"`
	Failures      int    `json:"failures"`
	Fence         uint64 `json:"fence"`
	LastError     string `json:"last_error"`
	DownstreamKey string `json:"downstream_key"`
	Fingerprint   string `json:"fingerprint"`
	Result        string `json:"result"`
	ResultGone    bool   `json:"result_gone"`
	CompareFailed bool   `json:"compare_failed"`
	LeaseMs       int64  `json:"lease_ms"`
	KnownMs       int64  `json:"known_ms"`
}

func (c *cluster) message(t *testing.T, consumer, key string) (m message) {
	t.Helper()
	c.getJSON(t, "/v1/inbox/message/"+url.PathEscape(consumer)+"/"+url.PathEscape(key), &m)
	return m
}

func (c *cluster) featureLevel(t *testing.T) uint32 {
	var status struct {
		FeatureLevel uint32 `json:"feature_level"`
	}
	c.getJSON(t, "/v1/status", &status)
	return status.FeatureLevel
}
