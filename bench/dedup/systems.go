package dedup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// deduplicator is a system that can do the job on three replicas.
type deduplicator struct {
	name string
	// store is set for kvonce and etcd, which the benchmark builds. It includes the system in the rows
	// about plain keys, and its servers have a cluster.
	store *cluster.System
	// find reports an error unless the user has installed a server that the benchmark does not build.
	find   func() error
	upkeep upkeep
	start  startFunc
}

// startFunc runs three servers. The caller must stop s, even after an error.
type startFunc func(ctx context.Context, s *servers, d deployment) (workload.Processor, error)

// deployment says how to run a system's servers.
type deployment struct {
	*command.Workspace
	// peerOffset is added to a server's port when another server connects to it.
	peerOffset int
	// sustained is the duration of a load that must include the system's upkeep; 0 defers upkeep.
	sustained time.Duration
}

// deduplicators lists the compared systems. Ratios divide the first by each of the others.
var deduplicators = []deduplicator{
	{name: "kvonce", store: &cluster.Kvonce, upkeep: seals, start: clusterStarter(cluster.Kvonce, newInbox)},
	// This is the same server as the first, so the rows about plain keys omit it.
	{name: "kvonce-leased", upkeep: seals, start: clusterStarter(cluster.Kvonce, newLeasedInbox)},
	// The flag lifts etcd's limit of 128 operations, so that it can use any batch size.
	{name: "etcd", store: &cluster.Etcd, start: clusterStarter(cluster.Etcd, newEtcdMarkers, "--max-txn-ops=2048")},
	{name: "postgres", find: findPostgres, upkeep: checkpoints, start: startPostgres},
	{name: "valkey", find: findValkey, upkeep: rewrites, start: valkeyStarter(256, 1)},
	{name: "valkey-pipelined", find: findValkey, upkeep: rewrites, start: valkeyStarter(4, 64)},
}

// selectSystems returns kvonce and the peers with the given comma-separated names.
func selectSystems(peers string) ([]deduplicator, error) {
	selected := slices.Clone(deduplicators[:1])
	for name := range strings.FieldsFuncSeq(peers, func(r rune) bool { return r == ',' || r == ' ' }) {
		i := slices.IndexFunc(deduplicators, func(d deduplicator) bool { return d.name == name })
		if i < 1 {
			return nil, fmt.Errorf("-peers: unknown system %q; see -help", name)
		}
		selected = append(selected, deduplicators[i])
	}
	return selected, nil
}

func newInbox(c *cluster.Cluster) workload.Processor { return workload.NewInbox(c.KvonceClient()) }

func newLeasedInbox(c *cluster.Cluster) workload.Processor {
	return workload.NewLeasedInbox(c.KvonceClient())
}

// clusterStarter directs etcd's clients to the leader, which the clients of all other systems use too.
func clusterStarter(
	system cluster.System, newProcessor func(*cluster.Cluster) workload.Processor, flags ...string,
) startFunc {
	return func(ctx context.Context, s *servers, d deployment) (workload.Processor, error) {
		config := d.ClusterOf(system)
		config.Flags = flags
		config.PeerOffset = d.peerOffset
		c, err := cluster.Start(ctx, config)
		if err != nil {
			return nil, err
		}
		s.cluster = c
		s.stops = append(s.stops, c.Close)
		for _, node := range c.Nodes {
			s.pids = append(s.pids, node.PID())
			s.logs = append(s.logs, node.Log)
		}
		return newProcessor(c), c.ConnectToLeader(ctx)
	}
}

// servers are the processes of one system and their data directory.
type servers struct {
	dir   string
	stops []func() error
	pids  []int    // of each replica's main process
	logs  []string // the path of each replica's log
	// cluster is set for kvonce and etcd.
	cluster *cluster.Cluster
}

func (s *servers) stop() (err error) {
	for _, stop := range s.stops {
		err = errors.Join(err, stop())
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}

// awaitReplicas waits until count reports that both replicas follow the primary.
func awaitReplicas(ctx context.Context, count func(context.Context) (int, error)) error {
	err := harness.WaitForSuccess(ctx, func(ctx context.Context, _ int64) error {
		if n, err := count(ctx); err != nil || n < cluster.Replicas-1 {
			return errors.New("a replica is missing")
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the replicas did not connect: %w", err)
	}
	return nil
}
