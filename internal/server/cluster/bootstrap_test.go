package cluster

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestBootstrapLogsRejectedPeerCertificateOnce(t *testing.T) {
	var logs bytes.Buffer
	b := &bootstrapper{own: datadir.Identity{ID: "n1"}, founders: []datadir.Peer{{ID: "n1", RaftAddress: "a:1"}, {ID: "n2", RaftAddress: "b:2"}},
		log: slog.New(slog.NewTextHandler(&logs, nil))}
	for _, now := range []string{"2026-01-01", "2026-01-02"} {
		b.probe = func(context.Context, string) (*kvoncev1.PeerHello, error) {
			return nil, &tls.CertificateVerificationError{Err: x509.CertificateInvalidError{Reason: x509.Expired, Detail: "current time " + now}}
		}
		_, err := b.decide(b.probeAll(t.Context()))
		require.NoError(t, err)
	}
	require.Equal(t, 1, strings.Count(logs.String(), "the certificate of n2 at b:2 was rejected: x509: certificate has expired or is not yet valid"), logs.String())
}

func TestBootstrapLogsUnreachableMembers(t *testing.T) {
	peers := []datadir.Peer{{ID: "n1", RaftAddress: "a:1"}, {ID: "n2", RaftAddress: "b:2"}, {ID: "n3", RaftAddress: "c:3"}}
	for id, want := range map[string]string{
		"n1": "waiting for all 3 initial members to respond; n3 does not respond at c:3",
		"n2": "waiting for n1 to start the cluster; n3 does not respond at c:3",
	} {
		var logs bytes.Buffer
		b := &bootstrapper{own: datadir.Identity{ID: id, ClusterName: "test"}, founders: peers,
			log: slog.New(slog.NewTextHandler(&logs, nil))}
		b.probe = func(_ context.Context, address string) (*kvoncev1.PeerHello, error) {
			h := &kvoncev1.PeerHello{ClusterName: "test", NodeId: map[string]string{"a:1": "n1", "b:2": "n2"}[address]}
			for _, p := range peers {
				h.InitialCluster = append(h.InitialCluster, &kvoncev1.PeerAddress{NodeId: p.ID, RaftAddress: p.RaftAddress})
			}
			if h.NodeId == "" {
				return nil, errors.New("connection refused")
			}
			return h, nil
		}
		m, err := b.decide(b.probeAll(t.Context()))
		require.NoError(t, err)
		require.Nil(t, m)
		require.Contains(t, logs.String(), want)
	}
}
