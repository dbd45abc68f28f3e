//go:build linux

package cluster

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// closeTimeout limits the time to clean up a cluster.
const closeTimeout = 60 * time.Second

// basePort is the base from which each node's ports are numbered. Every node has its own IP
// address.
const basePort = 4100

// Cluster is a cluster of kvnode processes. Create one with New.
type Cluster struct {
	config  Config
	local   *localcluster.Cluster
	nodes   []*Node
	run     *run
	network network
	links   links
	thread  *thread // runs in the clients' network namespace

	cancel    context.CancelFunc
	wg        sync.WaitGroup
	closeOnce sync.Once
	closeErr  error
	mu        sync.Mutex
	failures  error // errors from background goroutines
}

// New creates a cluster. No process runs until Start is called.
func New(config Config) (c *Cluster, err error) {
	if err := config.applyDefaults(); err != nil {
		return nil, err
	}
	if config.Dir, err = realDir(config.Dir); err != nil {
		return nil, err
	}
	c = &Cluster{config: config, links: links{all: map[pair]Link{}, limited: map[int]int{}}}
	c.local, err = localcluster.New(localcluster.Config{Binary: config.Binary, Nodes: config.Nodes, BasePort: basePort,
		DataDir: filepath.Join(config.Dir, "data"), Flags: append(DefaultFlags(), config.Flags...), NodeFlags: config.NodeFlags, Env: []string{"NO_PROXY=*", "no_proxy=*"}, Site: site{c}})
	if err != nil {
		return nil, err
	}
	for i, l := range c.local.Nodes() {
		n := &Node{Node: l, cluster: c, number: i + 1}
		n.SetBinary(config.Binary)
		n.placement.Store(&placement{})
		c.nodes = append(c.nodes, n)
	}
	for a := 0; a <= config.Nodes; a++ {
		for b := 0; b <= config.Nodes; b++ {
			if a != b {
				c.links.all[pair{a, b}] = Link{}
			}
		}
	}
	return c, nil
}

// realDir creates dir and returns its absolute path with symbolic links resolved, as the kernel
// reports it.
func realDir(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(dir)
}

// Start cleans up after crashed runs, sets up the network and starts the initial members. It does
// not wait for them to become ready. If it fails, it releases everything that it created.
func (c *Cluster) Start(ctx context.Context) (err error) {
	if err := c.Prepare(ctx); err != nil {
		return err
	}
	for _, n := range c.Founders() {
		if err := n.Start(); err != nil {
			return errors.Join(err, c.Close())
		}
	}
	return nil
}

// Prepare is like Start, but does not start the nodes. Use it to set up their directories first.
func (c *Cluster) Prepare(ctx context.Context) (err error) {
	if c.run != nil {
		return errors.New("cluster: started twice")
	}
	unlock, err := lockRuns(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if c.run, err = newRun(ctx, &c.config); err != nil {
		return err
	}
	if err := c.build(ctx); err != nil {
		return errors.Join(err, c.Close())
	}
	return nil
}

// build creates the network, the namespace threads, the proxies and the log pipes.
func (c *Cluster) build(ctx context.Context) (err error) {
	running, cancel := context.WithCancel(context.Background())
	c.cancel = cancel
	c.wg.Go(func() { c.recordFailure(c.local.Run(running)) })
	if c.config.Backend == Netns {
		c.network = &netns{cluster: c, run: c.run, cut: map[pair]bool{}}
	} else {
		c.network = &loopback{cluster: c, run: c.run, proxies: map[pair][]*proxy.Proxy{}}
	}
	if err := c.network.start(ctx); err != nil {
		return err
	}
	if c.thread, err = startThread(""); err != nil {
		return err
	}
	for _, n := range c.nodes {
		if n.thread, err = startThread(c.network.namespace(n.number)); err != nil {
			return err
		}
		if n.proxy, err = proxy.New("127.0.0.1:0", n.ClientAddress()); err != nil {
			return err
		}
		c.wg.Go(func() { c.recordFailure(n.proxy.Run(running)) })
	}
	return c.pipeLogs()
}

// recordFailure saves an error from a background goroutine, so that Close can return it.
func (c *Cluster) recordFailure(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failures = errors.Join(c.failures, err)
}

// Close kills the nodes and releases all resources, except for the files in the cluster's
// directory. It may be called more than once, and on a cluster that was never started.
func (c *Cluster) Close() error {
	c.closeOnce.Do(func() { c.closeErr = c.close() })
	return c.closeErr
}

func (c *Cluster) close() error {
	if c.run == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	err := killAll(ctx, c.run.envMarker())
	if c.network != nil {
		err = errors.Join(err, c.network.close())
	}
	if c.cancel != nil {
		c.cancel()
	}
	c.wg.Wait()
	for _, n := range c.nodes {
		if n.thread != nil {
			n.thread.stop()
		}
		if n.log != nil {
			err = errors.Join(err, n.log.close())
		}
	}
	if c.thread != nil {
		c.thread.stop()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return errors.Join(err, c.failures, c.run.remove(ctx))
}

// RunID returns the ID that distinguishes this run from others on the same machine.
func (c *Cluster) RunID() string { return c.run.ID }

// Backend returns the network backend in use.
func (c *Cluster) Backend() Backend { return c.config.Backend }

// Nodes returns all nodes, ordered by node number.
func (c *Cluster) Nodes() []*Node { return append([]*Node(nil), c.nodes...) }

// Node returns the node with the given ID, or nil if there is none.
func (c *Cluster) Node(id string) *Node {
	for _, n := range c.nodes {
		if n.ID() == id {
			return n
		}
	}
	return nil
}

// Founders returns the initial members of the cluster.
func (c *Cluster) Founders() []*Node { return c.Nodes()[:c.config.Nodes-c.config.Joining] }

// Endpoints returns the client addresses that the nodes advertise.
func (c *Cluster) Endpoints() (list []string) {
	for _, n := range c.nodes {
		list = append(list, n.ClientAddress())
	}
	return list
}

// Survey queries the status of all running nodes concurrently, bypassing network faults. Nodes that
// do not respond within a second are omitted.
func (c *Cluster) Survey(ctx context.Context) localcluster.Survey { return c.local.Survey(ctx) }

// Leader returns the current leader if it is serving requests, or nil otherwise.
func (c *Cluster) Leader(ctx context.Context) *Node {
	n, _, err := c.local.Leader(ctx)
	if err != nil {
		return nil
	}
	return c.Node(n.ID())
}

// WaitReady waits until all running nodes are ready and agree on a leader, and returns that leader.
// If ctx is done first, the error describes the unmet condition.
func (c *Cluster) WaitReady(ctx context.Context) (*Node, error) {
	n, err := c.local.WaitReady(ctx)
	if err != nil {
		return nil, err
	}
	return c.Node(n.ID()), nil
}

// ClientOptions returns options for a client that knows all nodes and connects through their
// proxies, even when a node redirects the client.
func (c *Cluster) ClientOptions() []client.Option {
	return []client.Option{
		client.WithEndpoints(c.Endpoints()...),
		client.WithDialOptions(grpc.WithContextDialer(c.DialProxy), WithToken()),
	}
}

// DialProxy connects to the proxy in front of a client address.
func (c *Cluster) DialProxy(ctx context.Context, address string) (net.Conn, error) {
	for _, n := range c.nodes {
		if n.ClientAddress() == address {
			address = n.ProxyAddress()
		}
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}
