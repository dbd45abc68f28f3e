package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestKeepTTLRefreshAndReverseRangesAreAuthorizedAndValidated(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		write := func(op string) string { return "unregistered {txn {then_ops {" + op + "}}}" }
		for _, c := range []struct {
			user, request string
			want          kvoncev1.Code
		}{
			{"writer", write(`put_keep_ttl {key: "a/1"}`), kvoncev1.Code_NOT_FOUND},
			{"writer", write(`put {key: "a/1"}`), kvoncev1.Code_OK},
			{"writer", write(`put_keep_ttl {key: "a/1"}`), kvoncev1.Code_OK},
			{"writer", write(`put_keep_ttl {key: "a/1" ttl_ms: 1}`), kvoncev1.Code_INVALID_ARGUMENT},
			{"reader", write(`put_keep_ttl {key: "a/1"}`), kvoncev1.Code_NOT_ALLOWED},
			{"writer", write(`refresh {key: "a/1" ttl_ms: 9000}`), kvoncev1.Code_OK},
			{"writer", write(`refresh {key: "a/1"}`), kvoncev1.Code_INVALID_ARGUMENT},
			{"writer", write(`refresh {key: "b/1" ttl_ms: 9000}`), kvoncev1.Code_NOT_ALLOWED},
			{"reader", write(`refresh {key: "a/1" ttl_ms: 9000}`), kvoncev1.Code_NOT_ALLOWED},
			{"reader", `read {reverse_range {start: "a/" end: "a0"}}`, kvoncev1.Code_OK},
			{"reader", `read {reverse_range {start: "a/"}}`, kvoncev1.Code_NOT_ALLOWED},
			{"reader", `read {reverse_range {end: "a0"}}`, kvoncev1.Code_NOT_ALLOWED},
		} {
			var request kvoncev1.Request
			require.NoError(t, prototext.Unmarshal([]byte(c.request), &request))
			out := l.Do(transport.Caller{Credentials: bearer(c.user)}, &request)
			require.Equal(t, c.want, out.GetCode(), "%s: %s: %s", c.user, c.request, out.GetMessage())
		}
	})
}
