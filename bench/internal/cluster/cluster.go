// Package cluster runs clusters of kvonce or etcd as processes on loopback, with their clients.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/client"
)

// Cluster is a set of server processes and their clients.
type Cluster struct {
	Config
	Endpoints []string // the address of each node's ClientService
	Nodes     []*Process
	Clients   []Store
	Token     string // of the clients; it is empty until [Cluster.Authenticate]
}

// Start starts a new cluster, and waits until every node is ready. The caller must close it.
func Start(ctx context.Context, config Config) (*Cluster, error) {
	config.Size = cmp.Or(config.Size, Replicas)
	config.ClientCount = cmp.Or(config.ClientCount, SharedClients)
	config.LogDir = cmp.Or(config.LogDir, config.Dir)
	c := &Cluster{Config: config, Nodes: make([]*Process, config.Size)}
	for node := range c.Size {
		c.Endpoints = append(c.Endpoints, c.Address(node, ClientService))
	}
	if err := c.start(ctx); err != nil {
		return nil, errors.Join(c.WithLogs(err), c.Close())
	}
	return c, nil
}

// With calls use with a new cluster, and then closes it.
func With(ctx context.Context, config Config, use func(*Cluster) error) error {
	c, err := Start(ctx, config)
	if err != nil {
		return err
	}
	err = use(c)
	return errors.Join(err, c.Close())
}

func (c *Cluster) start(ctx context.Context) error {
	if err := os.Mkdir(c.Dir, 0o700); err != nil {
		return err
	}
	if c.Prepare != nil {
		if err := c.Prepare(ctx, c.Config); err != nil {
			return err
		}
	}
	if err := c.StartNodes(); err != nil {
		return err
	}
	if err := c.openClients(); err != nil {
		return err
	}
	return c.AwaitReady(ctx)
}

// StartNodes starts every node. None may be running.
func (c *Cluster) StartNodes() error {
	for node := range c.Nodes {
		if err := c.StartNode(node); err != nil {
			return err
		}
	}
	return nil
}

// StartNode starts a process on a node's data directory, with the cluster's current Flags and Env.
func (c *Cluster) StartNode(node int) error {
	args := append(c.flags(c.Config, node), c.Flags...)
	log := filepath.Join(c.LogDir, NodeID(node)+".log")
	process, err := StartServer(c.Binary(), args, c.Env, log)
	if err != nil {
		return err
	}
	c.Nodes[node] = process
	return nil
}

// Open returns a new client of the given endpoints. The caller must close it.
func (c *Cluster) Open(endpoints ...string) (Store, error) { return c.open(endpoints, c.TLS, c.Token) }

// KvonceClient returns the first client of a kvonce cluster.
func (c *Cluster) KvonceClient() *client.Client { return c.Clients[0].(KvonceStore).Client }

// Authenticate replaces the clients with ones that send a token.
func (c *Cluster) Authenticate(token string) error {
	c.closeClients()
	c.Token = token
	return c.openClients()
}

func (c *Cluster) openClients() error {
	for range c.ClientCount {
		store, err := c.Open(c.Endpoints...)
		if err != nil {
			return err
		}
		c.Clients = append(c.Clients, store)
	}
	return nil
}

func (c *Cluster) closeClients() {
	for _, store := range c.Clients {
		store.Close()
	}
	c.Clients = nil
}

// WithLogs adds the end of every node's log to an error, because closing the cluster deletes the
// logs.
func (c *Cluster) WithLogs(err error) error {
	for node, process := range c.Nodes {
		if err != nil && process != nil {
			err = fmt.Errorf("%w\nend of the log of %s:\n%s", err, NodeID(node), process.LogTail())
		}
	}
	return err
}

// Close closes the clients, kills the nodes and removes their data.
func (c *Cluster) Close() (err error) {
	c.closeClients()
	for _, process := range c.Nodes {
		if process != nil {
			err = errors.Join(err, process.Kill())
		}
	}
	return errors.Join(err, os.RemoveAll(c.Dir))
}
