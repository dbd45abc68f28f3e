//go:build linux

package scenario

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

const (
	// balancerAddress is never dialed, and balancerName is in every node's certificate.
	balancerAddress = "127.0.0.1:1"
	balancerName    = "kvonce.test"

	// The names in the clients' certificates. The workloads use the writer's.
	rootName, writerName, readerName = "root", "writer", "reader"
)

// balancer passes each connection to the next node, without health checks. The nodes' advertised
// addresses are unreachable for its clients.
type balancer struct {
	cluster *cluster.Cluster
	users   map[string]*tls.Config
	turn    atomic.Uint64
}

// newBalancer issues certificates in dir, and configures the nodes to use them.
func newBalancer(c *cluster.Cluster, dir string) (*balancer, error) {
	if err := certs.Init(dir, "jepsen"); err != nil {
		return nil, err
	}
	path, ca := func(name string) string { return filepath.Join(dir, name) }, filepath.Join(dir, certs.AuthorityCertificate)
	for _, n := range c.Nodes() {
		host, _, _ := net.SplitHostPort(n.RaftAddress())
		if err := certs.Issue(dir, n.ID(), certs.Node, []string{host, balancerName}); err != nil {
			return nil, err
		}
		n.SetFlags("--tls-ca="+ca, "--tls-cert="+path(n.ID()+".crt"), "--tls-key="+path(n.ID()+".key"))
	}
	authority, err := os.ReadFile(ca)
	if err != nil {
		return nil, err
	}
	b, roots := &balancer{cluster: c, users: map[string]*tls.Config{}}, x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	for _, user := range []string{rootName, writerName, readerName} {
		issueErr := certs.Issue(dir, user, certs.Client, nil)
		pair, err := tls.LoadX509KeyPair(path(user+".crt"), path(user+".key"))
		if err := errors.Join(issueErr, err); err != nil {
			return nil, err
		}
		b.users[user] = &tls.Config{RootCAs: roots, ServerName: balancerName, Certificates: []tls.Certificate{pair}}
	}
	return b, nil
}

// as returns the option with which a client authenticates as a user.
func (b *balancer) as(user string) client.Option { return client.WithTLS(b.users[user]) }

// clientOptions returns the options of a writer. A pinned one does not try the leader's address.
func (b *balancer) clientOptions(pinned bool) []client.Option {
	endpoints := client.WithEndpoints
	if pinned {
		endpoints = client.WithPinnedEndpoints
	}
	return []client.Option{endpoints(balancerAddress), b.as(writerName), client.WithDialOptions(grpc.WithContextDialer(b.dial))}
}

// dial also accepts the address of a node's proxy, which stands for a port-forward to that node.
func (b *balancer) dial(ctx context.Context, address string) (net.Conn, error) {
	nodes := b.cluster.Nodes()
	if address == balancerAddress {
		address = nodes[b.turn.Add(1)%uint64(len(nodes))].ProxyAddress()
	}
	if !slices.ContainsFunc(nodes, func(n *cluster.Node) bool { return n.ProxyAddress() == address }) {
		return nil, fmt.Errorf("no route to %s", address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}
