package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// crashedMessage is the request that shows the message that createCrashedMessage leaves behind.
var crashedMessage = step{Request: "kvclient inbox get shipping crashed"}

// createCrashedMessage lets a lease expire and another worker take the message over, so that the
// record counts a lost grant and a crash.
func (n *node) createCrashedMessage(ctx context.Context) error {
	const begin = "POST /v1/inbox/begin/shipping/crashed"
	if _, err := n.must(ctx, step{Request: begin, Input: `{"owner":"j","lease_ms":1000,"alone":true}`}); err != nil {
		return err
	}
	return n.awaitStep(ctx, step{Request: begin, Input: `{"owner":"k","lease_ms":43200000}`},
		func(r result) bool { return strings.Contains(r.Text, `"granted"`) })
}

// sequencedKey is the key that the client of createHTTPClient increments.
const sequencedKey = "orders/sequenced"

// createHTTPClient registers a user's client over HTTP, and sends one sequenced write. It returns
// that write, whose response stays stored because the client never acknowledges it.
func (n *node) createHTTPClient(ctx context.Context) (step, error) {
	s := step{Request: "POST /v1/clients/register?ttl=24h", User: "anna", Secret: "101112131415161718191a1b1c1d1e1f"}
	text, err := n.must(ctx, s)
	if err != nil {
		return step{}, err
	}
	var registration struct {
		Client  string `json:"client_id"`
		Cluster string `json:"cluster_id"`
	}
	if err := json.Unmarshal([]byte(text), &registration); err != nil {
		return step{}, err
	}
	s.Request = fmt.Sprintf("POST /v1/incr/%s?client_id=%s&cluster_id=%s&sequence=1&first_outstanding=1&salt=%x",
		sequencedKey, registration.Client, registration.Cluster, "saltsalt")
	_, err = n.must(ctx, s)
	return s, err
}
