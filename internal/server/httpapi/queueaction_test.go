package httpapi

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/queueaction"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// constantNode gives the same response to every inbox call.
type constantNode struct {
	Node
	response *kvoncev1.Response
}

func (n *constantNode) MaxRequestBytes() uint64 { return 1000 }

func (n *constantNode) MaxPayloadBytes() uint64 { return 1000 }

func (n *constantNode) Call(context.Context, *kvoncev1.Request) *kvoncev1.Response { return n.response }

func TestHTTPAPIChoosesTheSpecifiedQueueAction(t *testing.T) {
	node := &constantNode{}
	server := NewServer(node, prometheus.NewRegistry()).Handler
	for _, call := range []struct{ name, body string }{
		{"process", `{}`}, {"process", `{"record_failed":true}`}, {"begin", `{"owner":"w"}`}, {"extend", `{"fence":1}`},
		{"complete", `{"fence":1}`}, {"complete", `{"fence":1,"record_failed":true}`}, {"release", `{"fence":1}`},
		{"abandon", `{"fence":1}`}, {"abandon", `{"fence":1,"not_sent":true,"give_up":true}`},
	} {
		for _, c := range queueaction.Cases(call.name) {
			node.response = c.Response
			w := httptest.NewRecorder()
			server.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/inbox/"+call.name+"/c/k", strings.NewReader(call.body)))
			var got struct{ Action string }
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &got))
			require.Equal(t, c.Action, got.Action, "%v: %v: %s", call, c.Response, w.Body)
		}
	}
}
