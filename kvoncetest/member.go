package kvoncetest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/httpapi"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport"
)

// member is a node with its directory and ports, across restarts.
type member struct {
	cluster            *Cluster
	id, dir            string
	client, raft, http port
	process            atomic.Pointer[process] // the latest one
}

// process is one run of a node. Goroutines cannot be killed, so a crash cuts it off from the network
// and then shuts it down.
type process struct {
	node   *node.Node
	conns  connSet
	output output
	ctx    context.Context
	stop   context.CancelFunc
	ended  chan struct{}
}

func (c *Cluster) addMember(dir string) error {
	id := fmt.Sprint("n", len(c.members)+1)
	m := &member{cluster: c, id: id, dir: filepath.Join(dir, id)}
	c.members = append(c.members, m)
	return errors.Join(m.client.open(m), m.raft.open(m), m.http.open(m))
}

func (m *member) ports() []*port { return []*port{&m.client, &m.raft, &m.http} }

func (m *member) config(p *process) node.Config {
	config := node.Config{ID: m.id, DataDir: m.dir, ClusterName: "kvoncetest", Version: cli.Version(),
		ListenClient: m.client.address, ListenRaft: m.raft.address, ListenHTTP: m.http.address,
		Settings: fsm.DefaultSettings(), Tuning: replica.DefaultTuning(),
		Network:             network{m.cluster, p},
		Backend:             func(s *service.Service) transport.Backend { return lossyBackend{s, m} },
		Failed:              m.fail,
		RaftShutdownTimeout: timeout,
		Logger:              slog.New(slog.NewTextHandler(&p.output, &slog.HandlerOptions{Level: slog.LevelError})),
		// A developer's disk is often fuller than a node would accept.
		DiskSpace: func() (free, total uint64) { return 1 << 40, 1 << 40 },
	}
	config.Tuning.DiskStallTimeout = 10 * time.Minute // so that a pause in a debugger is not fatal
	for _, peer := range m.cluster.members {
		config.InitialCluster = append(config.InitialCluster, node.Peer{ID: peer.id, RaftAddress: peer.raft.address})
	}
	return config
}

// start runs a new process, once the previous one has released the directory.
func (m *member) start() (err error) {
	if previous := m.process.Load(); previous != nil {
		<-previous.ended
		m.cluster.output.printf("%s restarts", m.id)
	}
	p := &process{output: output{to: &m.cluster.nodeLog}, ended: make(chan struct{})}
	if p.node, err = node.New(m.config(p)); err != nil {
		return err
	}
	p.node.KeepLeadership()
	p.ctx, p.stop = context.WithCancel(context.Background())
	m.process.Store(p)
	m.cluster.goroutines.Go(func() { m.run(p) })
	return nil
}

func (m *member) run(p *process) {
	defer close(p.ended)
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(p.node.Service().Times())
	server, listener := httpapi.NewServer(p.node.Service(), metrics), m.http.listener()
	defer server.Close()
	// This listener's only error is that it was closed.
	m.cluster.goroutines.Go(func() { _ = p.node.ServeHTTP(server, listener) })
	if err := p.node.Run(p.ctx); err != nil {
		m.fail(err)
	}
}

func (m *member) fail(err error) {
	m.cluster.t.Errorf("kvoncetest: node %s failed: %v", m.id, err)
	m.cluster.cancel()
	m.kill()
}

// crash does not block, and nothing leaves the node after it has returned.
func (m *member) crash() {
	m.kill()
	m.cluster.output.printf("%s has crashed", m.id)
	if !m.cluster.hasQuorum() {
		m.cluster.output.printf("%v", errNoQuorum)
	}
}

func (m *member) kill() {
	if p := m.process.Load(); p != nil {
		p.output.close()
		p.conns.close()
		p.stop()
	}
}

func (m *member) close() {
	m.kill()
	for _, p := range m.ports() {
		p.close()
	}
}

func (m *member) down() bool {
	p := m.process.Load()
	return p == nil || p.conns.isClosed()
}

func (m *member) service() *service.Service { return m.process.Load().node.Service() }

// leader returns the leader that this node knows of, or nil.
func (m *member) leader() *member {
	return m.cluster.member(m.service().Welcome(nil).GetLeader().GetNodeId())
}

// checkStarted uses only the first readiness check, which passes once Raft is running.
func (m *member) checkStarted() error { return m.firstFailure(m.service().Checks()[:1]) }

func (m *member) checkReady() error { return m.firstFailure(m.service().Checks()) }

func (m *member) firstFailure(checks []service.Check) error {
	for _, check := range checks {
		if !check.OK {
			return fmt.Errorf("%s fails the check %q: %s", m.id, check.Name, check.Detail)
		}
	}
	return nil
}
