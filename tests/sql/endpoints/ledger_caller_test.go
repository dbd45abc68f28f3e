package endpoints

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-retryablehttp"
	"github.com/stretchr/testify/require"
)

// noResponse is the status of an attempt that timed out or lost its connection.
const noResponse = 0

// freshConnections keeps net/http from repeating an attempt unnoticed.
var freshConnections = &http.Transport{DisableKeepAlives: true}

// caller sends one transfer, with go-retryablehttp's default policy of what to retry.
type caller struct {
	transfer
	instances []string // in the order in which the attempts go to them
	done      chan struct{}
	response  response
	err       error

	mu       sync.Mutex
	statuses []int
}

func (c *caller) send(ctx context.Context, attemptTimeout time.Duration) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	client := retryablehttp.NewClient()
	client.HTTPClient, client.Logger = &http.Client{Transport: c, Timeout: attemptTimeout}, nil
	client.RetryMax, client.RetryWaitMin, client.RetryWaitMax = 1000, 50*time.Millisecond, time.Second
	body, err := json.Marshal(c.transfer)
	if err != nil {
		return response{}, err
	}
	request, err := retryablehttp.NewRequestWithContext(ctx, http.MethodPost, "http://127.0.0.1/transfers", body)
	if err != nil {
		return response{}, err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", c.Key)
	return readResponse(client.Do(request))
}

// RoundTrip acts as a load balancer, and records the status of each attempt.
func (c *caller) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Host = c.instances[len(c.attempts())%len(c.instances)]
	status := noResponse
	result, err := freshConnections.RoundTrip(r)
	if err == nil {
		status = result.StatusCode
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.statuses = append(c.statuses, status)
	return result, err
}

func (c *caller) attempts() []int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.statuses)
}

func (c *caller) awaitAttempts(t *testing.T, count int) {
	t.Helper()
	require.Eventually(t, func() bool { return len(c.attempts()) >= count }, patience, poll)
}

func (c *caller) awaitSuccess(t *testing.T) {
	t.Helper()
	<-c.done
	require.NoError(t, c.err, "%s: %v", c.Key, c.attempts())
	require.Equal(t, http.StatusCreated, c.response.status, "%s: %v: %s", c.Key, c.attempts(), c.response.body)
}
