package sim

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	usualVoters = 3
	// clientHost is the name of the host on which the clients run.
	clientHost = "clients"
	// balancer is an address that passes each connection to the next member.
	balancer = "127.0.0.1:32100"
	// patience limits each wait for the cluster, in virtual time.
	patience = time.Minute
)

// world is a cluster with its network and clients. Only the test's goroutine may start and stop
// nodes.
type world struct {
	*network
	t         *testing.T
	dir       string
	configure []func(*node.Config)
	created   int // the number of members so far
	// slots holds the members. A replacement takes the slot of the member that it replaces.
	slots     []atomic.Pointer[member]
	clients   *host
	clientLog *slog.Logger
	balanced  atomic.Uint64 // counts the balancer's connections

	slowDisksWhile atomic.Pointer[context.Context]

	violationsMu sync.Mutex
	violations   []string
}

func newWorld(t *testing.T, dir string, voters int, configure []func(*node.Config)) *world {
	w := &world{network: newNetwork(), t: t, dir: dir, configure: configure,
		slots: make([]atomic.Pointer[member], voters)}
	w.clients, w.clientLog = w.newHost(clientHost), w.logger(clientHost, func() bool { return true })
	for i := range w.slots {
		m := w.newMember()
		w.slots[i].Store(m)
		w.start(m)
	}
	w.awaitReady()
	return w
}

// logger appends to a file of the results while enabled returns true.
func (w *world) logger(name string, enabled logSwitch) *slog.Logger {
	return slog.New(slog.NewTextHandler(createResult(w.t, w.dir, name+".log"), &slog.HandlerOptions{Level: enabled}))
}

type logSwitch func() bool

// Level implements slog.Leveler.
func (enabled logSwitch) Level() slog.Level {
	if enabled() {
		return slog.LevelDebug
	}
	return slog.LevelError + 1
}

func (w *world) members() (all []*member) {
	for i := range w.slots {
		all = append(all, w.slots[i].Load())
	}
	return all
}

func (w *world) others(m *member) []*member {
	return slices.DeleteFunc(w.members(), func(other *member) bool { return other == m })
}

// await fails the test unless a condition becomes true.
func (w *world) await(what string, condition func() bool) {
	w.t.Helper()
	for began := time.Now(); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Since(began) > patience {
			w.t.Fatalf("waited %v for %s", patience, what)
		}
	}
}

func (w *world) awaitReady() {
	for _, m := range w.members() {
		w.await(m.id+" to be ready", m.ready)
	}
}

// claimant returns the node that claims to lead in the highest term, or nil.
func (w *world) claimant() (leader *member) {
	var term uint64
	for _, m := range w.members() {
		if s := m.status(); s.GetRole() == "leader" && s.GetTerm() > term {
			leader, term = m, s.GetTerm()
		}
	}
	return leader
}

// leader waits until there is a leader.
func (w *world) leader() (m *member) {
	w.await("a leader", func() bool { m = w.claimant(); return m != nil })
	return m
}

func (w *world) followers() []*member { return w.others(w.leader()) }

// isolate cuts a node off from the other nodes, but not from the clients.
func (w *world) isolate(m *member) {
	for _, other := range w.others(m) {
		w.cut(m.id, other.id)
		w.cut(other.id, m.id)
	}
}

// failTransfer starts a leadership transfer, and cuts its target off once the leader has probed it.
// It reports whether Raft began the transfer. Raft then rejects writes until its request to the
// target times out, which is later than failTransfer returns.
func (w *world) failTransfer(ctx context.Context, admin *client.Client, target *member) bool {
	leader := w.claimant()
	if leader == nil {
		return false
	}
	w.cutAfterProbe(leader.id, target.id)
	_, err := admin.TransferLeader(ctx, target.id)
	return client.OutcomeOf(err) == client.Unknown && w.claimant() == leader
}

func addresses(members ...*member) (all []string) {
	for _, m := range members {
		all = append(all, m.address)
	}
	return all
}

// dial connects a client to a node or to the balancer.
func (w *world) dial(ctx context.Context, address string) (net.Conn, error) {
	if address == balancer {
		address = w.slots[w.balanced.Add(1)%uint64(len(w.slots))].Load().address
	}
	return w.clients.Dial(ctx, address)
}

// dialOnly returns a dialer behind a firewall that drops the packets to all other addresses.
func (w *world) dialOnly(reachable ...string) workload.Dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		if !slices.Contains(reachable, address) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return w.dial(ctx, address)
	}
}

func withDialer(dial workload.Dialer) client.Option {
	return client.WithDialOptions(grpc.WithContextDialer(dial))
}

// through returns the options of a client that can reach only the given addresses, so that a
// follower must forward its writes.
func (w *world) through(reachable ...string) []client.Option {
	return []client.Option{client.WithEndpoints(reachable...), withDialer(w.dialOnly(reachable...))}
}

// open opens a client of all members. The options can replace its endpoints and its dialer.
func (w *world) open(ctx context.Context, options ...client.Option) (*client.Client, error) {
	usual := []client.Option{client.WithEndpoints(addresses(w.members()...)...), withDialer(w.dial),
		client.WithLogger(w.clientLog)}
	return client.Open(ctx, append(usual, options...)...)
}

// client is like open, but fails the test on an error. The client need not be closed.
func (w *world) client(options ...client.Option) *client.Client {
	c, err := w.open(w.t.Context(), options...)
	require.NoError(w.t, err)
	return c
}

func TestWorldSlowsLinksAndNodes(t *testing.T) {
	simulate(t, func(w *world) {
		c, leader := w.client(), w.leader()
		put := func(bytes int) float64 {
			began := time.Now()
			_, err := c.Put(w.t.Context(), "key", make([]byte, bytes))
			require.NoError(w.t, err)
			return time.Since(began).Seconds()
		}
		put(1)
		w.limit(clientHost, leader.id, 100_000)
		require.InDelta(w.t, 0.3, put(30_000), 0.05)
		w.heal()
		leader.slow(200 * time.Millisecond)
		require.InDelta(w.t, 0.2, put(30_000), 0.05)
	})
}
