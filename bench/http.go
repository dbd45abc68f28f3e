package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"
)

const httpConnections = 256

// httpWrites compares writes through the leader with writes that a follower has to forward. Each
// connection has one request in flight.
func httpWrites(duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		leader, err := c.leader(ctx)
		if err != nil {
			return err
		}
		at := slices.Index(c.nodes, leader)
		follower := (at + 1) % nodes
		// Writes slow down as idempotency keys accumulate. Measuring in symmetric order cancels out
		// that effect.
		rates := map[int]float64{}
		for _, node := range []int{at, follower, follower, at} {
			rate, err := c.httpRate(ctx, node, duration)
			if err != nil {
				return err
			}
			rates[node] += rate / 2
		}
		direct, forwarded := rates[at], rates[follower]
		add(fmt.Sprintf("HTTP writes through the leader, %d connections", httpConnections), "ops/s", direct)
		add(fmt.Sprintf("HTTP writes through a follower, %d connections", httpConnections), "ops/s", forwarded)
		add("HTTP writes through a follower, relative to the leader", "ratio", forwarded/direct)
		return nil
	}
}

func (c *cluster) httpRate(ctx context.Context, node int, duration time.Duration) (float64, error) {
	connections := &http.Transport{MaxIdleConnsPerHost: httpConnections, MaxConnsPerHost: httpConnections}
	defer connections.CloseIdleConnections()
	put := func(ctx context.Context, i int64) error {
		request, err := c.httpPut(ctx, "http://"+c.port(node, c.httpService), key(i))
		if err != nil {
			return err
		}
		return roundTrip(connections, request)
	}
	// Open the connections.
	if _, err := (load{inFlight: httpConnections, duration: duration / 3}).run(ctx, put); err != nil {
		return 0, err
	}
	done, err := load{inFlight: httpConnections, duration: duration}.run(ctx, put)
	return done.Rate(), err
}

func roundTrip(connections *http.Transport, request *http.Request) error {
	response, err := connections.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}

// kvonceHTTPPut builds a write request with an Idempotency-Key header, which the Python and
// TypeScript clients send with every write.
func kvonceHTTPPut(ctx context.Context, node, key string) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, node+"/v1/kv/"+key, bytes.NewReader(value))
	if err == nil {
		request.Header.Set("Idempotency-Key", rand.Text())
	}
	return request, err
}

func etcdHTTPPut(ctx context.Context, node, key string) (*http.Request, error) {
	body, err := json.Marshal(map[string][]byte{"key": []byte(key), "value": value})
	if err != nil {
		return nil, err
	}
	return http.NewRequestWithContext(ctx, http.MethodPost, node+"/v3/kv/put", bytes.NewReader(body))
}
