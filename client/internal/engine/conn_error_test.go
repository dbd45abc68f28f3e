package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestDescribeConnErrorStripsGRPCWrapping(t *testing.T) {
	for text, reason := range map[string]string{
		`a:1: rpc error: code = Unavailable desc = connection error: desc = "transport: Error while dialing: dial tcp a:1: connect: connection refused"`: "a:1: dial tcp a:1: connect: connection refused",
		`connection error: desc = "transport: authentication handshake failed: x509: \"a\""`:                                                             `authentication handshake failed: x509: "a"`,
		"a:1: rpc error: code = Unauthenticated desc = this port takes TLS alone":                                                                        "a:1: this port takes TLS alone: specify the cluster's CA certificate (--tls-ca, client.WithTLS)",
		"the node has not joined a cluster yet":                                                                                                          "the node has not joined a cluster yet",
	} {
		require.Equal(t, reason, describeConnError(text))
	}
}

// In a cluster without a leader, the client switches between nodes and may have no connection when
// the call times out. The error must still report the refused registration.
func TestTimeoutErrorReportsRefusedRegistration(t *testing.T) {
	e := newEngine(&Config{Endpoints: []string{"a"}, timing: defaultTiming()})
	e.registering = newCall(kindRegister, "register")
	e.registering.rejection = &kvoncev1.Response{Code: kvoncev1.Code_NOT_READY, Message: "the cluster has no leader"}
	require.EqualError(t, e.waitError(newCall(kindWrite, "put")), "put: NOT_READY: registration: the cluster has no leader (outcome not_applied)")
	e.registering.rejection = &kvoncev1.Response{Code: kvoncev1.Code_NOT_LEADER, Message: "this node is not the leader"}
	require.ErrorContains(t, e.waitError(newCall(kindWrite, "put")), "registration: this node is not the leader; no leader is known")
}

func TestRejectionNamesTheUnreachableLeader(t *testing.T) {
	e := newEngine(&Config{Endpoints: []string{"a:1"}})
	e.endpoints.markFailed("b:2", time.Now())
	rejection := &kvoncev1.Response{Code: kvoncev1.Code_NOT_LEADER, Message: "it doesn't lead", Leader: &kvoncev1.Leader{ClientAddress: "b:2"}}
	require.ErrorContains(t, e.rejectionError(newCall(kindRead, "get"), rejection), "it doesn't lead; the leader advertises b:2, which is unreachable")
}
