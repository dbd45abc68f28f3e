package sim

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// member is a node with its data directory, across restarts.
type member struct {
	id      string
	address string // of the client port
	config  node.Config
	// full makes the node measure an almost full disk.
	full atomic.Bool
	// removed allows the node to exit by itself.
	removed    atomic.Bool
	applyDelay atomic.Pointer[func(entry []byte) time.Duration]
	process    atomic.Pointer[process] // nil while the node is down
}

// process is one run of a node.
type process struct {
	node  *node.Node
	host  *host
	stop  context.CancelFunc
	ended chan error
}

// The addresses exist only in the simulated network. A node's number is added to each port.
const clientPorts, raftPorts, httpPorts = 32200, 32300, 32400

func loopback(port int) string { return fmt.Sprint("127.0.0.1:", port) }

func peer(number int) node.Peer {
	return node.Peer{ID: fmt.Sprint("n", number), RaftAddress: loopback(raftPorts + number)}
}

// newMember configures the next node. The first ones found the cluster, and later ones join it.
func (w *world) newMember() *member {
	w.created++
	p := peer(w.created)
	m := &member{id: p.ID, address: loopback(clientPorts + w.created)}
	m.config = node.Config{ID: m.id, DataDir: filepath.Join(w.dir, m.id), ClusterName: "sim", Version: "test",
		ListenClient: m.address, ListenRaft: p.RaftAddress, ListenHTTP: loopback(httpPorts + w.created),
		Settings: fsm.DefaultSettings(), Tuning: replica.DefaultTuning(), Join: w.created > len(w.slots),
		DiskSpace: m.diskSpace, BeforeApply: m.beforeApply}
	if !m.config.Join {
		for i := range w.slots {
			m.config.InitialCluster = append(m.config.InitialCluster, peer(i+1))
		}
	}
	m.config.Settings[fsm.ClientTTLMin] = 1000
	for _, configure := range w.configure {
		configure(&m.config)
	}
	return m
}

func (m *member) diskSpace() (free, total uint64) {
	if m.full.Load() {
		return 64 << 20, 1 << 40
	}
	return 1 << 39, 1 << 40
}

// slowBy makes applying each log entry take the time that delay returns.
func (m *member) slowBy(delay func(entry []byte) time.Duration) { m.applyDelay.Store(&delay) }

// slow makes applying each request, and each message of a batch, take the given time.
func (m *member) slow(each time.Duration) {
	m.slowBy(func(entry []byte) time.Duration { return each * time.Duration(messagesIn(entry)) })
}

func (m *member) beforeApply(entry []byte) {
	if delay := m.applyDelay.Load(); delay != nil {
		time.Sleep((*delay)(entry))
	}
}

func messagesIn(entry []byte) (n int) {
	e, err := fsm.DecodeEntry(entry)
	if err != nil {
		return 0
	}
	count := func(command []byte) {
		if c, err := fsm.DecodeCommand(command); err == nil {
			n += max(1, len(c.Calls))
		}
	}
	for i := range e.Items {
		count(e.Items[i].Command)
		for _, r := range e.Items[i].Group.Requests {
			count(r.Command)
		}
	}
	return n
}

// status returns nil while the node is down.
func (m *member) status() *kvoncev1.StatusResponse {
	if p := m.process.Load(); p != nil {
		return p.node.Service().Describe()
	}
	return nil
}

// stats returns zeros while the node is down.
func (m *member) stats() (s service.Stats) {
	if p := m.process.Load(); p != nil {
		s = p.node.Service().Stats()
	}
	return s
}

func (m *member) ready() bool {
	p := m.process.Load()
	return p != nil && service.Ready(p.node.Service().Checks())
}

// start starts a node that is down.
func (w *world) start(m *member) {
	ctx, stop := context.WithCancel(context.Background())
	p := &process{host: w.newHost(m.id), stop: stop, ended: make(chan error, 1)}
	config := m.config
	config.Network, config.WrapStores = p.host, disk{w, m, ctx.Done()}.wrap
	if config.Logger == nil {
		// A crashed node winds down in the background, and must not confuse the log meanwhile.
		config.Logger = w.logger(m.id, func() bool { return m.process.Load() == p })
	}
	var err error
	p.node, err = node.New(config)
	require.NoError(w.t, err)
	m.process.Store(p)
	go func() {
		err := p.node.Run(ctx)
		if ctx.Err() == nil && !m.removed.Load() {
			w.violation("%s exited: %v", m.id, err)
		}
		p.host.kill()
		p.ended <- err
	}()
}

// crash leaves the files and connections as SIGKILL would. Goroutines cannot be killed, so the old
// node winds down in its directory, and the next one starts from a copy.
func (w *world) crash(m *member) {
	synctest.Wait() // Nothing else runs during the copy, because virtual time stands still.
	old := m.config.DataDir
	m.config.DataDir += "+"
	require.NoError(w.t, os.CopyFS(m.config.DataDir, os.DirFS(old)))
	p := m.process.Swap(nil)
	p.host.kill()
	p.stop()
}

// terminate stops a node as SIGTERM would, and waits for it.
func (w *world) terminate(m *member) {
	p := m.process.Load()
	p.stop()
	if err := <-p.ended; !m.removed.Load() {
		require.NoError(w.t, err, "the graceful stop of %s", m.id)
	}
	m.process.Store(nil)
}
