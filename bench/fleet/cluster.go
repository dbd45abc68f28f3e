package fleet

import (
	"context"
	"errors"
	"regexp"
	"syscall"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// limitedCluster is a cluster with TLS, authentication and an optional CPU limit.
type limitedCluster struct {
	*cluster.Cluster
	haproxy *cluster.Process
	cores   float64
	limits  [cluster.Replicas]cpuLimit
}

// startCluster returns once authentication is enabled. The caller must close the cluster.
func (b *benchmark) startCluster(ctx context.Context, s system, logs string) (*limitedCluster, error) {
	config := b.ClusterOf(s.nodes)
	config.TLS = b.tls
	config.LogDir = logs
	config.ClientCount = 1 // the operator's
	if s.isEtcd() {
		// Unlike etcd's default tokens, a JWT survives restarts. Any secret serves as the key of HS256,
		// which is the cheapest method to verify.
		config.Flags = []string{"--enable-pprof", "--bcrypt-cost=4",
			"--auth-token=jwt,sign-method=HS256,ttl=24h,priv-key=" + b.tls.Key}
	}
	started, err := cluster.Start(ctx, config)
	if err != nil {
		return nil, err
	}
	c := &limitedCluster{Cluster: started}
	if err := c.enableAuth(ctx); err != nil {
		return nil, errors.Join(c.WithLogs(err), c.close())
	}
	return c, nil
}

func (c *limitedCluster) admin() admin { return adminOf(c.Clients[0]) }

func (c *limitedCluster) enableAuth(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, harness.StallTimeout)
	defer cancel()
	token, err := c.admin().enableAuth(ctx)
	if err != nil {
		return err
	}
	return c.Authenticate(token)
}

func (c *limitedCluster) startNode(node int) error {
	if err := c.StartNode(node); err != nil {
		return err
	}
	c.limits[node].set(c.Nodes[node], c.cores)
	return nil
}

// stopNode keeps the limit until the node has exited, because it applies to a shutdown too.
func (c *limitedCluster) stopNode(node int, signal syscall.Signal) error {
	defer c.limits[node].remove()
	return c.Nodes[node].Stop(signal)
}

// freezeNode first removes the limit, which would resume the node.
func (c *limitedCluster) freezeNode(node int) error {
	c.limits[node].remove()
	return c.Nodes[node].Freeze()
}

// limitCPU also applies to the nodes that start later. A limit of 0 means none.
func (c *limitedCluster) limitCPU(cores float64) {
	c.cores = cores
	for node, process := range c.Nodes {
		if !process.Down() {
			c.limits[node].set(process, cores)
		}
	}
}

// nodeMemory is in bytes. The live part is the heap and the stacks after a garbage collection.
type nodeMemory struct{ live, resident float64 }

var liveMemorySeries = regexp.MustCompile(`(?m)^# (?:HeapAlloc|Stack) = (\d+)`)

func (c *limitedCluster) memory(ctx context.Context) (used [cluster.Replicas]nodeMemory, err error) {
	for i, n := range c.Nodes {
		used[i].resident = n.PeakResident()
		connections, url := c.admin().profiler(c.Cluster, i)
		profile, err := cluster.Download(ctx, connections, url+"/debug/pprof/heap?gc=1&debug=1")
		connections.CloseIdleConnections()
		if err != nil {
			return used, err
		}
		used[i].live = cluster.SumOf(liveMemorySeries, profile)
	}
	return used, nil
}

func (c *limitedCluster) close() (err error) {
	c.limitCPU(0)
	if c.haproxy != nil {
		err = c.haproxy.Kill()
	}
	return errors.Join(err, c.Close())
}
