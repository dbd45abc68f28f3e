package node

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// outageZone holds the names that resolve to 127.0.0.1, and get no response while dnsIsDown is set.
const outageZone = ".outage.test."

var dnsIsDown atomic.Bool

// The resolver is global, so it is replaced before any test runs.
func init() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go serveDNS(server)
		return client, nil
	}}
}

// serveDNS responds to one query, framed as in DNS over TCP.
func serveDNS(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	query := make([]byte, 1024)
	n, err := conn.Read(query)
	var m dnsmessage.Message
	if err != nil || m.Unpack(query[2:n]) != nil {
		return
	}
	m.Response, m.Authoritative = true, true
	switch q := m.Questions[0]; {
	case !strings.HasSuffix(q.Name.String(), outageZone):
		m.RCode = dnsmessage.RCodeNameError
	case dnsIsDown.Load():
		_, _ = io.Copy(io.Discard, conn) // until the resolver gives up
		return
	case q.Type == dnsmessage.TypeA:
		m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
			Body: &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}}}}
	}
	if response, err := m.Pack(); err == nil {
		_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
	}
}

func TestNodesReconnectWhileDNSHangs(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 2)
	for i, m := range c.nodes {
		m.config.AdvertiseRaft = strings.Replace(m.config.ListenRaft, "127.0.0.1", m.config.ID+outageZone, 1)
		for _, other := range c.nodes {
			other.config.InitialCluster[i].RaftAddress = m.config.AdvertiseRaft
		}
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	follower := c.others(c.leaderNode())[0]

	dnsIsDown.Store(true)
	defer dnsIsDown.Store(false)
	require.NoError(t, c.halt(follower))
	c.start(follower)
	require.Eventually(t, func() bool {
		return c.call(memcluster.Put("k", "v")).GetCode() == kvoncev1.Code_OK
	}, testTimeout, 1)
}
