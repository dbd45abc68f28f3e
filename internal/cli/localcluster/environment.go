package localcluster

import (
	"context"
	"net"
	"os/exec"
)

// Site runs nodes somewhere other than on the loopback interface, such as in network namespaces,
// and manages their ports and directories. Nodes in a Site are started and stopped individually,
// and never restart automatically.
type Site interface {
	// Host returns the host address on which a node listens.
	Host(id string) string
	// LogPath returns the file that a node logs to.
	LogPath(id string) string
	// Start starts the process of a node. It may modify cmd first.
	Start(id string, cmd *exec.Cmd) error
	// Dial connects to an address of a node.
	Dial(ctx context.Context, id, address string) (net.Conn, error)
}

// loopback is the address on which nodes listen if the cluster has no Site.
const loopback = "127.0.0.1"

// host returns the host address on which node i listens. Nodes are numbered from 1.
func (c *Config) host(i int) string {
	if c.Site == nil {
		return loopback
	}
	return c.Site.Host(nodeID(i))
}

func (c *Config) start(id string, cmd *exec.Cmd) error {
	if c.Site == nil {
		return cmd.Start()
	}
	return c.Site.Start(id, cmd)
}

// dial returns a gRPC dialer that connects to the given node.
func (c *Config) dial(id string) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		if c.Site == nil {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
		return c.Site.Dial(ctx, id, address)
	}
}
