package memcluster

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Node is one node of a cluster. Its disk survives a crash of its replica, as a real disk does.
type Node struct {
	ID          string
	Net         *raft.InmemTransport
	Disk        *raft.InmemStore
	Snapshots   raft.SnapshotStore
	Tuning      replica.Tuning
	Ahead       atomic.Int64  // clock skew in nanoseconds
	Slow        time.Duration // latency of each log write
	Stall       atomic.Int64  // like Slow, in nanoseconds, but may change while the node runs
	Lookups     atomic.Int64  // number of log entries read
	Reading     atomic.Bool   // Makes this node behave as if it still had unread messages from peers that have exited.
	Audit       *audit.Log    // nil disables auditing
	Joins       bool          // see replica.Config
	ShipsLog    bool          // see replica.Config
	Unheard     atomic.Bool   // Simulates that no leader has received this node's record yet.
	InitialAuth bool          // see replica.Peers
	// BeforeRead, if set, is called before a log entry is read. Its error fails the read.
	BeforeRead atomic.Pointer[func(index uint64) error]
	// Replica is nil while the node is down.
	*replica.Replica
	Service *service.Service
	// Fatal receives the errors that would terminate a real process.
	Fatal   chan error
	oldLog  []fsm.Entry     // see WithOldLog
	cluster fsm.ID          // what a real node has stored in its data directory; set by Crash
	alive   context.Context // done when the node crashes
	stop    context.CancelFunc
	done    chan struct{}
}

// Slowly gives a node a slow disk. Pass Slowly to New or Run as the function that configures
// each node.
func Slowly(m *Node) { m.Slow = 100 * time.Millisecond }

// Start starts a node from its stored data and connects it to all others.
func (c *Cluster) Start(m *Node) {
	c.open(m)
	c.Heal(m)
	m.run()
}

// StartIsolated is like Start, but connects the node to no other. Between Start and Isolate, the
// leader may already replicate to it.
func (c *Cluster) StartIsolated(m *Node) {
	c.open(m)
	m.run()
}

func (c *Cluster) open(m *Node) {
	_, m.Net = raft.NewInmemTransportWithTimeout(raft.ServerAddress(m.ID), time.Second)
	m.Fatal = make(chan error, 16)
	settings := fsm.DefaultSettings()
	settings[fsm.ClientTTLMin] = 1000
	others := &remotes{c}
	r, err := replica.New(replica.Config{
		ID: raft.ServerID(m.ID), Tuning: m.Tuning, Stores: replica.Stores{Logs: m.log(), Stable: m.Disk, Snapshots: m.Snapshots}, Transport: m.Net,
		Peers:   peers{others, m},
		Genesis: fsm.Genesis{ClusterName: "test", Settings: settings},
		Joins:   m.Joins, Remotes: others, Confirmed: &replica.Confirmations{},
		ShipsLog:     m.ShipsLog,
		PrepareLevel: func(uint64) error { return nil },
		Now:          func() time.Time { return time.Now().Add(time.Duration(m.Ahead.Load())) },
		Log:          m.logger(), Fatal: func(err error) { m.Fatal <- err },
	})
	require.NoError(c.t, err)
	s := service.New(service.Identity{ID: m.ID, ClusterName: "test"}, m.Audit)
	alive, stop := context.WithCancel(context.Background())
	s.Start(r, forwarder{others, alive})
	c.mu.Lock()
	m.alive, m.stop = alive, stop
	c.mu.Unlock()
	c.setReplica(m, r, s)
}

func (m *Node) run() {
	ctx, r, done := m.alive, m.Replica, make(chan struct{})
	m.done = done
	go func() { r.Run(ctx); close(done) }()
}

func (m *Node) logger() *slog.Logger {
	if os.Getenv("KVONCE_TEST_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", m.ID)
}

// Crash stops a node without notifying its peers. The node's stored data is kept. Crash first gives
// Raft time to pick up queued operations, because a future that is still queued at shutdown never
// resolves, and a synctest bubble must not end with blocked goroutines.
func (c *Cluster) Crash(m *Node) {
	c.Isolate(m)
	m.stop()
	<-m.done
	<-time.After(2*m.Slow + time.Millisecond)
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	require.NoError(c.t, m.Shutdown(ctx))
	m.cluster = cmp.Or(m.cluster, m.View().ClusterID())
	c.setReplica(m, nil, nil)
}

// setReplica sets a node's replica and service while holding the lock, because other nodes'
// goroutines read those fields in the remotes.at method.
func (c *Cluster) setReplica(m *Node, r *replica.Replica, s *service.Service) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.Replica, m.Service = r, s
}

// Do sends one request to a node and waits for the response.
func (m *Node) Do(caller transport.Caller, r *kvoncev1.Request) *kvoncev1.Response {
	response := make(chan *kvoncev1.Response, 1)
	m.Service.Do(caller, r, func(out *kvoncev1.Response) { response <- out })
	return <-response
}

func (m *Node) log() raft.LogStore { return &disk{m.Disk, m} }

// disk is a log store that counts reads and delays every write by Node.Slow.
type disk struct {
	*raft.InmemStore
	node *Node
}

// GetLog implements raft.LogStore.
func (d *disk) GetLog(index uint64, l *raft.Log) error {
	d.node.Lookups.Add(1)
	if hook := d.node.BeforeRead.Load(); hook != nil {
		if err := (*hook)(index); err != nil {
			return err
		}
	}
	return d.InmemStore.GetLog(index, l)
}

// StoreLogs implements raft.LogStore.
func (d *disk) StoreLogs(logs []*raft.Log) error {
	if delay := d.node.Slow + time.Duration(d.node.Stall.Load()); delay > 0 {
		<-time.After(delay)
	}
	return d.InmemStore.StoreLogs(logs)
}
