package cluster

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

const (
	// Replicas is the default number of nodes.
	Replicas = 3
	// SharedClients is the default number of clients, which share the requests of a load.
	SharedClients = 4

	portsPerNode = 10
	// Ports is the number of consecutive ports that a cluster may use.
	Ports = portsPerNode * Replicas
)

// Service selects one of a node's ports.
type Service int

// The services of a node.
const (
	ClientService Service = iota
	peerService
	HTTPService
	// SpareService and the next few are free for other servers, such as a proxy or a broker.
	SpareService
)

// System describes how to build, start and call one kind of server.
type System struct {
	Name   string
	Server program.Program
	// FeatureLevel is the level that a new cluster reaches. It is 0 for etcd.
	FeatureLevel uint32
	// HTTPService serves the HTTP API without TLS, and HTTPPut builds a write request for it.
	HTTPService Service
	HTTPPut     func(ctx context.Context, nodeURL, key string) (*http.Request, error)
	// RetriesWrites reports whether the client library retries a write that is in flight during a
	// failover.
	RetriesWrites bool

	// flags returns the flags that a node needs. All others keep their defaults.
	flags func(c Config, node int) []string
	open  func(endpoints []string, security *TLS, token string) (Store, error)
}

// Config describes a cluster on loopback. Its nodes are numbered from 0.
type Config struct {
	System
	Bin       string // the directory into which the system's server was built
	Dir       string // for the nodes' data; closing the cluster removes it
	FirstPort int

	// The remaining fields are optional.
	Size        int      // the number of nodes; the default is Replicas
	ClientCount int      // the default is SharedClients
	Flags, Env  []string // for every node
	TLS         *TLS
	LogDir      string // the default is Dir
	// PeerOffset is added to a node's port when another node connects to it, so that a relay can sit
	// between the nodes.
	PeerOffset int
	// Prepare can create the data directories before the nodes first start.
	Prepare func(context.Context, Config) error
}

// InSlot returns the configuration with its own directory and ports, so that clusters in different
// slots can run at once. Slots are numbered from 0.
func (c Config) InSlot(slot int) Config {
	c.Dir = fmt.Sprintf("%s-%d", c.Dir, slot)
	c.FirstPort += slot * Ports
	return c
}

// NodeID returns the name by which a cluster knows a node.
func NodeID(node int) string { return fmt.Sprint("n", node) }

// Binary returns the path of the server.
func (c Config) Binary() string { return c.Server.Path(c.Bin) }

// DataDir returns a node's data directory.
func (c Config) DataDir(node int) string { return filepath.Join(c.Dir, NodeID(node)) }

// Address returns the address on which a node listens for a service.
func (c Config) Address(node int, service Service) string {
	return freeport.Address(c.port(node, service))
}

func (c Config) port(node int, service Service) int {
	return c.FirstPort + node*portsPerNode + int(service)
}

func (c Config) advertisedToPeers(node int) string {
	return freeport.Address(c.port(node, peerService) + c.PeerOffset)
}

// Members returns the value of --initial-cluster, with a prefix such as "http://" on each address.
func (c Config) Members(scheme string) string {
	var members []string
	for node := range c.Size {
		members = append(members, NodeID(node)+"="+scheme+c.advertisedToPeers(node))
	}
	return strings.Join(members, ",")
}
