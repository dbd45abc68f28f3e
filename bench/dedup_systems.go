package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/bench/internal/workload"
)

// deduplicator is a system that can do the job on three replicas.
type deduplicator struct {
	name string
	// installed says that the user provides the server, whereas the benchmark builds the others.
	installed bool
	// writes includes the system in the row of plain writes. Its servers have a [cluster].
	writes bool
	upkeep upkeep
	// prepare builds or finds the server, and returns its path. It may use the empty directory dir.
	prepare func(ctx context.Context, dir string) (string, error)
	start   startFunc
}

// startFunc runs three servers. The caller must stop s, even after an error.
type startFunc func(ctx context.Context, s *servers, d deployment) (processor, error)

// deployment says how to run a system's servers.
type deployment struct {
	server    string
	firstPort int
	// peerOffset is added to a server's port when another server connects to it.
	peerOffset int
	// sustained is the duration of a load that must include the system's upkeep; 0 defers upkeep.
	sustained time.Duration
}

// deduplicators lists the compared systems. Ratios divide the first by each of the others.
var deduplicators = []deduplicator{
	{name: "kvonce", writes: true, upkeep: seals, prepare: builder(systems[0]), start: starter(systems[0], newKvonceInbox)},
	{name: "kvonce-leased", upkeep: seals, prepare: builder(systems[0]), start: starter(systems[0], newLeasedKvonceInbox)},
	// The flag lifts etcd's limit of 128 operations, so that it can use any batch size.
	{name: "etcd", writes: true, prepare: builder(systems[1]),
		start: starter(systems[1].withFlags("--max-txn-ops=2048"), newEtcdMarkers)},
	{name: "postgres", installed: true, upkeep: checkpoints, prepare: findPostgres, start: startPostgres},
	{name: "valkey", installed: true, upkeep: rewrites, prepare: findValkey, start: valkeyStarter(256, 1)},
	{name: "valkey-pipelined", installed: true, upkeep: rewrites, prepare: findValkey, start: valkeyStarter(4, 64)},
}

func builder(s system) func(context.Context, string) (string, error) {
	return func(ctx context.Context, dir string) (string, error) {
		path := filepath.Join(dir, s.name)
		return path, build(ctx, path, s)
	}
}

func starter(sys system, newProcessor func(store) processor) startFunc {
	return func(ctx context.Context, s *servers, d deployment) (processor, error) {
		c, err := start(sys.withPeersAt(d.firstPort+d.peerOffset), d.server, s.dir, d.firstPort, nil)
		s.stops = append(s.stops, c.close)
		s.cluster = c
		if err != nil {
			return nil, err
		}
		for _, n := range c.nodes {
			s.pids, s.logs = append(s.pids, n.cmd.Process.Pid), append(s.logs, n.log)
		}
		return newProcessor(c.clients[0]), c.prepareForMessages(ctx)
	}
}

// prepareForMessages waits for every node, because a new kvonce cluster accepts batches only once it is
// ready. It directs etcd's clients to the leader, which the clients of all other systems use too.
func (c *cluster) prepareForMessages(ctx context.Context) error {
	if err := c.waitReady(ctx); err != nil {
		return err
	}
	for _, endpoint := range c.endpoints {
		ready := func(ctx context.Context, _ int64) error { return c.clients[0].checkReady(ctx, endpoint) }
		if err := waitForSuccess(ctx, ready); err != nil {
			return err
		}
	}
	return c.directToLeader(ctx, c.clients...)
}

type kvonceInbox struct {
	kvonce
	inbox workload.Inbox
}

func newKvonceInbox(s store) processor {
	return kvonceInbox{s.(kvonce), workload.NewInbox(s.(kvonce).Client)}
}

func newLeasedKvonceInbox(s store) processor {
	return kvonceInbox{s.(kvonce), workload.NewLeasedInbox(s.(kvonce).Client)}
}

func (k kvonceInbox) process(ctx context.Context, key, account string, content []byte) (bool, error) {
	return k.inbox.Process(ctx, key, account, content)
}

func (k kvonceInbox) ProcessBatch(ctx context.Context, batch []workload.Delivery) ([]bool, error) {
	return k.inbox.ProcessBatch(ctx, batch)
}

func (k kvonceInbox) read(ctx context.Context, account string) ([]byte, error) {
	r, err := k.Get(ctx, account)
	return r.Value, err
}

// etcdMarkers uses marker keys without a lease, so etcd does no work for expiry.
type etcdMarkers struct{ etcd }

func newEtcdMarkers(s store) processor { return etcdMarkers{s.(etcd)} }

func (e etcdMarkers) process(ctx context.Context, key, account string, content []byte) (bool, error) {
	r, err := e.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
		Then(clientv3.OpPut(key, "ok"), clientv3.OpPut(account, string(content))).Commit()
	return err == nil && !r.Succeeded, err
}

// ProcessBatch nests a transaction for each message in one request. etcd rejects a request that
// could write a key twice, so a repeated account, which is rare, starts another.
func (e etcdMarkers) ProcessBatch(ctx context.Context, batch []workload.Delivery) (duplicates []bool, err error) {
	for len(duplicates) < len(batch) {
		ops, written := make([]clientv3.Op, 0, len(batch)), make(map[string]bool, len(batch))
		for _, d := range batch[len(duplicates):] {
			key, account := d.Key(), d.Account()
			if written[account] {
				break
			}
			written[account] = true
			ops = append(ops, clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(key), "=", 0)},
				[]clientv3.Op{clientv3.OpPut(key, "ok"), clientv3.OpPut(account, string(d.Content()))}, nil))
		}
		r, err := e.Txn(ctx).Then(ops...).Commit()
		if err != nil {
			return nil, err
		}
		for _, nested := range r.Responses {
			duplicates = append(duplicates, !nested.GetResponseTxn().GetSucceeded())
		}
	}
	return duplicates, nil
}

func (e etcdMarkers) read(ctx context.Context, account string) ([]byte, error) {
	r, err := e.Get(ctx, account)
	if err != nil || len(r.Kvs) == 0 {
		return nil, err
	}
	return r.Kvs[0].Value, nil
}

// servers are the processes of one system and their data directory.
type servers struct {
	dir   string
	stops []func() error
	pids  []int    // of each replica's main process
	logs  []string // the path of each replica's log
	// cluster is set for kvonce and etcd.
	cluster *cluster
}

func (s *servers) stop() (err error) {
	for _, stop := range s.stops {
		err = errors.Join(err, stop())
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}

// awaitReplicas waits until count reports that both replicas follow the primary.
func awaitReplicas(ctx context.Context, count func(context.Context) (int, error)) error {
	err := waitForSuccess(ctx, func(ctx context.Context, _ int64) error {
		if n, err := count(ctx); err != nil || n < nodes-1 {
			return errNotReady
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the replicas did not connect: %w", err)
	}
	return nil
}
