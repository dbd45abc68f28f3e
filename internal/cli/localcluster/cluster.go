package localcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// stopTimeout is how long nodes may take to stop gracefully before they are killed.
const stopTimeout = 15 * time.Second

// portTimeout is how long a cluster with existing data waits for its ports to become free. If the
// parent process of a previous run died, the nodes of that run need a moment to exit.
const portTimeout = 15 * time.Second

var (
	// ErrNotRunning means that the cluster has stopped.
	ErrNotRunning = errors.New("the cluster is not running")
	// ErrAllGaveUp means that all nodes have exited and none can be restarted.
	ErrAllGaveUp = errors.New("all nodes have exited and none can be restarted")
)

// Cluster is a cluster of kvnode processes. Create one with New.
type Cluster struct {
	config Config
	nodes  []*Node
	out    *log.Logger
	done   chan struct{} // closed when Run has returned
	gaveUp atomic.Int32  // number of nodes that will not be restarted
	giveUp context.CancelCauseFunc
	// encryption is nil if the cluster does not use TLS.
	encryption atomic.Pointer[encryption]
	// stopTimeout is how long nodes may take to stop.
	stopTimeout time.Duration
}

// New creates a cluster. It starts no processes and touches no files until Run is called.
func New(config Config) (*Cluster, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	if config.Log == nil {
		config.Log = io.Discard
	}
	c := &Cluster{config: config, out: log.New(config.Log, "", 0), done: make(chan struct{}), stopTimeout: stopTimeout}
	for i := 1; i <= config.Nodes; i++ {
		c.nodes = append(c.nodes, newNode(c, i))
	}
	return c, nil
}

// Run starts all nodes and supervises them until ctx is done. It then stops them gracefully, all at
// once and without transferring leadership. Nodes that have not stopped after 15 s are killed, so
// no node is running when Run returns. Run must be called at most once.
//
// Run returns ErrInUse, ErrDiffers or ErrLayout if the data directory cannot be used, and
// ErrAllGaveUp if every node has exited with an error that a restart cannot fix.
func (c *Cluster) Run(ctx context.Context) error {
	defer close(c.done)
	if c.config.Site != nil {
		return c.supervise(ctx)
	}
	dir, err := openDataDir(&c.config)
	if err != nil {
		return err
	}
	if err := c.awaitPorts(ctx, dir.hasData); err != nil {
		return errors.Join(err, dir.Close())
	}
	if err := c.setUpTLS(); err != nil {
		return errors.Join(err, dir.Close())
	}
	return errors.Join(c.supervise(ctx), dir.Close())
}

// supervise runs the nodes until all of them have stopped. It returns nil if they stopped because
// ctx is done, and an error if none of them could be restarted.
func (c *Cluster) supervise(ctx context.Context) error {
	inner, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.giveUp = cancel
	var wg sync.WaitGroup
	for _, n := range c.nodes {
		wg.Go(func() { (&supervisor{node: n}).run(inner) })
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(inner)
}

// Nodes returns all nodes, ordered by node number.
func (c *Cluster) Nodes() []*Node { return append([]*Node(nil), c.nodes...) }

// Node returns the node with the given ID, or nil if there is none.
func (c *Cluster) Node(id string) *Node {
	for _, n := range c.nodes {
		if n.id == id {
			return n
		}
	}
	return nil
}

// Endpoints returns the client addresses of all nodes.
func (c *Cluster) Endpoints() (list []string) {
	for _, n := range c.nodes {
		list = append(list, n.ClientAddress())
	}
	return list
}

func (c *Cluster) logf(format string, args ...any) { c.out.Printf(format, args...) }

// awaitPorts checks that all ports of the cluster are free. If the data directory has existing
// data, nodes of a previous run may still be shutting down, so awaitPorts waits for the ports.
// Otherwise a busy port belongs to another program, and awaitPorts fails immediately.
func (c *Cluster) awaitPorts(ctx context.Context, hasData bool) error {
	ctx, cancel := context.WithTimeout(ctx, portTimeout)
	defer cancel()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for logged := false; ; logged = true {
		err := c.checkPorts()
		if err == nil || !hasData {
			return err
		}
		if !logged {
			c.logf("waiting: %v", err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return err
		}
	}
}

func (c *Cluster) checkPorts() error {
	for _, n := range c.nodes {
		for _, offset := range []int{clientOffset, raftOffset, httpOffset} {
			l, err := net.Listen("tcp", c.config.address(offset, n.number))
			if err != nil {
				return fmt.Errorf("node %s cannot bind its port (try another --base-port): %w", n.id, err)
			}
			if err := l.Close(); err != nil {
				return err
			}
		}
	}
	return nil
}
