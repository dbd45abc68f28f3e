package main

import (
	"context"
	"fmt"
	"regexp"
)

// administrator is the default user of a step once authentication is enabled.
const administrator = "root"

// authenticated lists the steps that run with authentication enabled. They include the commands
// whose effect depends on the feature level, so that the recorded digests capture that effect for
// each release.
var authenticated = []step{
	{Request: "POST /v1/incr/orders/count", Key: "own-key", User: "anna"},
	{Request: "POST /v1/incr/orders/count", Key: "own-key"},
	{Request: "kvclient inbox process payments private", User: "anna", Input: `{"then":[{"get":{"key":"orders/count"}}]}`},
	{Request: "PUT /v1/inbox/consumer/refunds", Input: `{"retention_ms":7200000,"redelivery_horizon_ms":3600000}`},
	{Request: "PUT /v1/inbox/consumer/refunds", Input: `{"retention_ms":5400000}`},
	{Request: "kvclient settings set http_key_retention_ms=43200000"},
}

// userReads lists the requests that show the users and their permissions.
var userReads = []step{
	{Request: "kvclient user list"},
	{Request: "kvclient role list"},
	{Request: "kvclient get orders/count", User: "anna"},
	{Request: "kvclient get leader", User: "anna"},
	{Request: "kvclient get leader", User: "anonymous"},
}

// tokenField finds a token in output that mixes JSON with notes on standard error.
var tokenField = regexp.MustCompile(`"token": ?"([^"]+)"`)

// enableAuthentication creates the tokens that later steps use and runs the authenticated steps.
func (n *node) enableAuthentication(ctx context.Context) error {
	n.tokens = map[string]string{}
	for _, t := range []struct{ user, command string }{{administrator, "auth enable"}, {"anna", "token create anna"}} {
		out, err := n.must(ctx, step{Request: "kvclient " + t.command})
		if err != nil {
			return err
		}
		token := tokenField.FindStringSubmatch(out)
		if token == nil {
			return fmt.Errorf("%s printed no token: %s", t.command, out)
		}
		n.tokens[t.user] = token[1]
	}
	for _, s := range authenticated {
		if _, err := n.must(ctx, s); err != nil {
			return fmt.Errorf("with authentication enabled: %w", err)
		}
	}
	return nil
}
