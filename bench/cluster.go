package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

const (
	nodes = 3
	// clients is the number of clients that share the requests of a load.
	clients = 4
	// portsPerCluster is the number of consecutive ports that a cluster may use.
	portsPerCluster = 10 * nodes
)

// system describes how to build, start and access one of the two compared stores.
type system struct {
	name string
	// source is the server's main package. module is the directory of the Go module that builds
	// that package, relative to the bench directory.
	module, source string
	// flags returns the command-line flags of a node; nodes are numbered from 0. All other flags
	// keep their defaults.
	flags func(node int, dir string, port func(node, service int) string, e *encryption) []string
	open  func(endpoints []string, e *encryption) (store, error)
	// httpPut builds a write request for the HTTP API, which listens on port(node, httpService).
	httpPut     func(ctx context.Context, nodeURL, key string) (*http.Request, error)
	httpService int
	// retriesWrites reports whether the client library retries a write that is in flight during a
	// failover.
	retriesWrites bool
}

// withFlags returns the system with further flags for every node.
func (s system) withFlags(more ...string) system {
	flags := s.flags
	s.flags = func(node int, dir string, port func(node, service int) string, e *encryption) []string {
		return append(flags(node, dir, port, e), more...)
	}
	return s
}

// store accesses a cluster through its official client library.
type store interface {
	put(ctx context.Context, key string, value []byte) error
	get(ctx context.Context, key string) error                     // linearizable
	version(ctx context.Context, key string) (int64, error)        // how often an existing key was written
	putAll(ctx context.Context, keys []string, value []byte) error // in one transaction
	deleteMany(ctx context.Context) error                          // deletes the large dataset, in one request
	isLeader(ctx context.Context, endpoint string) (bool, error)
	checkReady(ctx context.Context, endpoint string) error // returns an error unless the node is ready
	// watch runs until ctx is done. It calls the started callback once the watch is established,
	// and then calls the received callback with the size of each batch of events.
	watch(ctx context.Context, prefix string, started func(), received func(events int)) error
	locker() (locker, error)
	expiringKey(ctx context.Context, key string) (renewal, error) // creates the key
	close()
}

// cluster is three server processes and their clients.
type cluster struct {
	system
	dir       string
	port      func(node, service int) string
	endpoints []string
	nodes     []*node
	clients   []store
}

func portsFrom(first int) func(node, service int) string {
	return func(node, service int) string { return freeport.Address(first + node*10 + service) }
}

// start launches the nodes and opens the clients. The caller must close the cluster even if start
// fails.
func start(s system, binary, dir string, firstPort int, e *encryption) (*cluster, error) {
	port := portsFrom(firstPort)
	c := &cluster{system: s, dir: dir, port: port}
	for i := range nodes {
		dir := filepath.Join(c.dir, strconv.Itoa(i))
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return c, err
		}
		n, err := startNode(binary, s.flags(i, filepath.Join(dir, "data"), port, e), filepath.Join(dir, "log"))
		if err != nil {
			return c, err
		}
		c.nodes, c.endpoints = append(c.nodes, n), append(c.endpoints, port(i, 0))
	}
	for range clients {
		k, err := s.open(c.endpoints, e)
		if err != nil {
			return c, err
		}
		c.clients = append(c.clients, k)
	}
	return c, nil
}

// withCluster calls f with a new cluster without TLS, and then closes it.
func withCluster(s system, binary, dir string, firstPort int, f func(*cluster) error) error {
	c, err := start(s, binary, dir, firstPort, nil)
	if err == nil {
		err = f(c)
	}
	return errors.Join(err, c.close())
}

// waitReady waits until a write has succeeded through every client.
func (c *cluster) waitReady(ctx context.Context) error {
	for i := range c.clients {
		if err := waitForSuccess(ctx, func(ctx context.Context, _ int64) error { return c.put(ctx, int64(i)) }); err != nil {
			return c.withLog(err)
		}
	}
	return nil
}

func (c *cluster) withLog(err error) error {
	log, _ := os.ReadFile(c.nodes[0].log) // best effort: only for the error message
	return fmt.Errorf("%w; end of a node's log:\n%s", err, log[max(0, len(log)-2000):])
}

func (c *cluster) put(ctx context.Context, i int64) error {
	return c.clients[i%clients].put(ctx, key(i), value)
}

func (c *cluster) get(ctx context.Context, i int64) error {
	return c.clients[i%clients].get(ctx, key(i))
}

// leader waits until a node reports that it is the leader, and returns that node.
func (c *cluster) leader(ctx context.Context) (*node, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	for {
		for i, endpoint := range c.endpoints {
			if leads, err := c.clients[0].isLeader(ctx, endpoint); err == nil && leads {
				return c.nodes[i], nil
			}
		}
		if harness.Sleep(ctx, 100*time.Millisecond) != nil {
			return nil, errors.New("there is no leader")
		}
	}
}

// directToLeader restricts etcd's clients to the leader, so that no follower forwards their requests.
// kvonce's clients find the leader themselves.
func (c *cluster) directToLeader(ctx context.Context, stores ...store) error {
	leader, err := c.leader(ctx)
	if err != nil {
		return err
	}
	endpoint := c.endpoints[slices.Index(c.nodes, leader)]
	for _, s := range stores {
		if client, isEtcd := s.(etcd); isEtcd {
			client.SetEndpoints(endpoint)
		}
	}
	return nil
}

// memory returns the average resident set size of the nodes, in bytes.
func (c *cluster) memory(ctx context.Context) (float64, error) {
	sum := 0.0
	for _, n := range c.nodes {
		out, err := exec.CommandContext(ctx, "ps", "-o", "rss=", "-p", strconv.Itoa(n.cmd.Process.Pid)).Output()
		if err != nil {
			return 0, fmt.Errorf("ps: %w", err)
		}
		kib, err := strconv.ParseFloat(strings.TrimSpace(string(out)), 64)
		if err != nil {
			return 0, err
		}
		sum += kib * 1024
	}
	return sum / nodes, nil
}

// close closes the clients, kills the nodes and removes their data.
func (c *cluster) close() error {
	for _, k := range c.clients {
		k.close()
	}
	var err error
	for _, n := range c.nodes {
		err = errors.Join(err, n.kill())
	}
	return errors.Join(err, os.RemoveAll(c.dir))
}

// node is one server process.
type node struct {
	cmd   *exec.Cmd
	flags []string
	log   string
}

func startNode(binary string, flags []string, log string) (*node, error) {
	f, err := os.Create(log)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(binary, flags...)
	cmd.Stdout, cmd.Stderr = f, f
	cmd.Env = []string{} // Clear the environment, so that no variable overrides a default setting.
	return &node{cmd: cmd, flags: flags, log: log}, errors.Join(cmd.Start(), f.Close())
}

// restart starts a new process on the data directory of a node that has exited.
func (n *node) restart() (*node, error) { return startNode(n.cmd.Path, n.flags, n.log) }

func (n *node) kill() error { return n.stop(syscall.SIGKILL) }

// stop sends the signal and waits for the process to exit. Later calls do nothing.
func (n *node) stop(signal syscall.Signal) error {
	if n.cmd.ProcessState != nil {
		return nil
	}
	err := n.cmd.Process.Signal(signal)
	_ = n.cmd.Wait() // the error only reports the exit status
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}
