package localcluster

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"
)

// MaxNodes is the maximum cluster size. More voters would only slow down every write.
const MaxNodes = 9

// Port offsets of a node's services. A port is the base port plus the offset plus the node number.
const (
	clientOffset = 0
	raftOffset   = 100
	httpOffset   = 200
)

// Config configures a Cluster.
type Config struct {
	// Binary is the path of kvnode.
	Binary string
	// Nodes is the number of nodes, from 1 to MaxNodes. Their IDs are n1, n2 and so on.
	Nodes int
	// BasePort determines the ports of node i: BasePort+i for clients, BasePort+100+i for Raft and
	// BasePort+200+i for HTTP.
	BasePort int
	// DataDir holds the state file and one subdirectory per node.
	DataDir string
	// Flags are passed to every node. NodeFlags holds additional flags by node ID.
	Flags     []string
	NodeFlags map[string][]string
	// Env is added to the environment of the nodes. The nodes do not inherit this process's KVNODE_
	// environment variables, because those variables configure the whole cluster and would be wrong
	// for a single node.
	Env []string
	// RestartDelay is how long to wait before restarting a node that exited unexpectedly. If the
	// node keeps exiting shortly after it starts, the delay doubles each time, up to 30 s. Zero
	// disables restarts.
	RestartDelay time.Duration
	// Log receives one human-readable line for each node event. If nil, the lines are discarded.
	Log io.Writer
	// Secure requires TLS on all connections, using certificates stored in the data directory. Once
	// a data directory has been used with TLS, it keeps using TLS regardless of this field. Secure
	// is ignored if Site is set.
	Secure bool
	// Authority is the path of the CA certificate that signed the nodes' certificates. Set it only
	// if the Flags field specifies certificates.
	Authority string
	// Site is the environment in which the nodes run. If nil, they run on the loopback interface.
	Site Site
}

// Validate returns an error if the configuration is invalid.
func (c *Config) Validate() error {
	switch {
	case c.Binary == "":
		return errors.New("the path to the kvnode binary is empty")
	case c.Nodes < 1 || c.Nodes > MaxNodes:
		return fmt.Errorf("--nodes is %d, must be 1 to %d", c.Nodes, MaxNodes)
	case c.BasePort < 1 || c.BasePort+httpOffset+c.Nodes > 65535:
		return fmt.Errorf("--base-port is %d, must be 1 to %d", c.BasePort, 65535-httpOffset-c.Nodes)
	case c.DataDir == "":
		return errors.New("--data-dir is empty")
	case c.RestartDelay < 0 || c.RestartDelay > maxRestartDelay:
		return fmt.Errorf("--restart-delay is %v, must be at most %v", c.RestartDelay, maxRestartDelay)
	}
	return nil
}

// address returns the host:port of a service of node i. Nodes are numbered from 1.
func (c *Config) address(offset, i int) string {
	return net.JoinHostPort(c.host(i), strconv.Itoa(c.BasePort+offset+i))
}

func nodeID(i int) string { return "n" + strconv.Itoa(i) }

// initialCluster returns the value of --initial-cluster.
func (c *Config) initialCluster() (list string) {
	for i := 1; i <= c.Nodes; i++ {
		if i > 1 {
			list += ","
		}
		list += nodeID(i) + "=" + c.address(raftOffset, i)
	}
	return list
}
