//go:build linux

package cluster

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/jepsen/proxy"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Node is one node of a cluster. Its methods are safe for concurrent use after Cluster.Start and
// until Cluster.Close. With the Loopback backend, clients that dial the node's ClientAddress bypass
// all faults; see ProxyAddress and (*Cluster).ClientOptions.
type Node struct {
	*localcluster.Node
	cluster    *Cluster
	number     int // starts at 1
	thread     *thread
	proxy      *proxy.Proxy
	log        *logPipe     // nil unless Config.LogPipes is set
	binary     atomic.Value // holds a string
	standalone atomic.Bool
	joins      atomic.Bool
	flags      atomic.Value // holds a []string
	placement  atomic.Pointer[placement]
}

// ClientProxy returns the proxy in front of the node's client service. Use it to inject faults into
// client traffic.
func (n *Node) ClientProxy() *proxy.Proxy { return n.proxy }

// ProxyAddress returns the host:port of ClientProxy.
func (n *Node) ProxyAddress() string { return n.proxy.Addr() }

// PinnedOptions returns options that make a client use only this node, through its proxy, even
// after the node's addresses have changed.
func (n *Node) PinnedOptions() []client.Option {
	return []client.Option{client.WithPinnedEndpoints(n.ProxyAddress())}
}

// Dir returns the directory for the node's files other than its data, such as its log. It is
// separate from DataDir, where a file system may be mounted while the node is stopped.
func (n *Node) Dir() string { return filepath.Join(n.cluster.config.Dir, n.ID()) }

// ClockFile returns the path of the file that sets the node's clock offset. The file has an effect
// only if kvnode was built with the "faults" tag.
func (n *Node) ClockFile() string { return filepath.Join(n.Dir(), "clock-offset") }

// PointFile returns the path of the file that selects the fault point at which the node crashes.
// The file has an effect only if kvnode was built with the "faults" tag.
func (n *Node) PointFile() string { return filepath.Join(n.Dir(), "fault-point") }

// FreeSpaceFile returns the path of the file that caps the free disk space that the node measures.
// The file has an effect only if kvnode was built with the "faults" tag.
func (n *Node) FreeSpaceFile() string { return filepath.Join(n.Dir(), "free-space") }

// Binary returns the path of the kvnode binary that Start runs.
func (n *Node) Binary() string { return n.binary.Load().(string) }

// SetBinary sets the kvnode binary for the node's next start, for example to change its version.
func (n *Node) SetBinary(path string) { n.binary.Store(path) }

// SetFlags sets flags that follow, and so override, all others from the node's next start on.
func (n *Node) SetFlags(flags ...string) { n.flags.Store(flags) }

// SetStandalone makes the node bootstrap a single-node cluster if its data directory is empty at
// its next start.
func (n *Node) SetStandalone() { n.standalone.Store(true) }

// Standalone reports whether SetStandalone was called.
func (n *Node) Standalone() bool { return n.standalone.Load() }

// SetJoins makes the node wait to be added to a cluster if its data directory is empty at its next
// start.
func (n *Node) SetJoins() { n.joins.Store(true) }

// BootstrapFlag returns the flag that determines whether a node with an empty data directory
// bootstraps a cluster or joins one.
func (n *Node) BootstrapFlag() string {
	founders := n.cluster.Founders()
	if n.standalone.Load() {
		founders = []*Node{n}
	} else if n.joins.Load() || !slices.Contains(founders, n) {
		return "--join"
	}
	var list []string
	for _, f := range founders {
		list = append(list, f.ID()+"="+f.RaftAddress())
	}
	return "--initial-cluster=" + strings.Join(list, ",")
}

// Start starts the node if it is not running. It does not wait for the node to become ready.
func (n *Node) Start() error { return n.Node.Start(context.Background()) }

// Running reports whether the node has a process that is not paused.
func (n *Node) Running() bool { return n.State().PID != 0 && !n.State().Paused }

// Exit returns the exit status of the node's last process. The boolean result is false if the node
// is running or was never started.
func (n *Node) Exit() (exit localcluster.Exit, ok bool) {
	state := n.State()
	return state.Last, state.PID == 0 && state.Starts > 0
}

// Dial connects to address from the node's network namespace. Connections to the node's own
// addresses bypass all faults.
func (n *Node) Dial(ctx context.Context, address string) (c net.Conn, err error) {
	err = n.thread.do(func() error {
		d := net.Dialer{Timeout: dialTimeout}
		c, err = d.DialContext(ctx, "tcp", address)
		return err
	})
	return c, err
}

// TransferLeader transfers leadership from this node, which must be the leader, to the node with
// the given ID. If the ID is empty, the leader chooses its successor.
func (n *Node) TransferLeader(ctx context.Context, to string) error {
	return n.Ask(func(c kvoncev1.ClusterClient) error {
		_, err := c.TransferLeader(ctx, &kvoncev1.TransferLeaderRequest{NodeId: to})
		return err
	})
}

// UpdateMember sends the current Raft address of member m to this node, which must be the leader.
// The call is equivalent to "kvclient member update".
func (n *Node) UpdateMember(ctx context.Context, m *Node) error {
	return n.Ask(func(c kvoncev1.ClusterClient) error {
		_, err := c.AddMember(ctx, &kvoncev1.AddMemberRequest{NodeId: m.ID(), RaftAddress: m.RaftAddress(), Moves: true})
		return err
	})
}
