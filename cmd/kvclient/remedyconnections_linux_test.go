package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// leakedConnections far exceeds the limit of a node from smallNode, including its spare connections.
const leakedConnections = 200

// smallNode starts a node that accepts 64 connections per port.
func (s *site) smallNode() *host {
	h := s.founders(1)[0]
	h.openFiles = 512
	h.start("")
	s.works("status")
	return h
}

// leakClients opens clients that stay open, or keep trying to connect, until the test ends.
func (h *host) leakClients(options ...client.Option) {
	var wg sync.WaitGroup
	h.t.Cleanup(wg.Wait)
	ctx := h.t.Context()
	options = append(options, client.WithEndpoints(h.client), client.WithName("leak"))
	for range leakedConnections {
		wg.Go(func() {
			if c, err := client.Open(ctx, options...); err == nil {
				_, _ = c.Put(ctx, "k", nil) // most are rejected
				context.AfterFunc(ctx, func() { _ = c.Close(ctx) })
			}
		})
	}
	h.responds(http.StatusOK, `kvonce_budget_used{resource="client_connections"} 64`, "GET", "/metrics", "")
}

func TestFullPortsAdmitOperatorsAndProbes(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"without authentication": func(_ *testing.T, s *site) {
			h := s.smallNode()
			h.leakClients()
			h.logs("client_connections")
			s.works("status")
			s.works("settings set max_clients=1000")
			s.works("snapshot save @backup")
			s.works("clients expire --name leak")
		},
		"with authentication": func(_ *testing.T, s *site) {
			h, token := s.smallNode(), regexp.MustCompile(`kvonce_\S+`)
			s.env = []string{"KVCLIENT_TOKEN=" + token.FindString(s.works("auth enable"))}
			s.works("user set batch")
			h.leakClients(client.WithToken(token.FindString(s.works("token create batch"))))
			s.works("user delete batch --timeout 1m") // A repeat would fail if an attempt that timed out was applied.
			s.works("clients expire --user batch")
		},
		"HTTP": func(t *testing.T, s *site) {
			h := s.smallNode()
			for range leakedConnections {
				c, err := net.Dial("tcp", h.http)
				require.NoError(t, err)
				t.Cleanup(func() { _ = c.Close() })
				_, _ = fmt.Fprint(c, "GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n") // it may have been evicted
			}
			h.responds(http.StatusOK, "ok", "GET", "/livez", "")
			h.responds(http.StatusOK, s.documented("http_connections"), "GET", "/v1/status", "")
			h.responds(http.StatusNoContent, "", "PUT", "/v1/kv/k", "an idle connection makes way")
		},
	})
}
