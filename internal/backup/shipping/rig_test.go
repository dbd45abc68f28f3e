package shipping

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// rig is an in-memory cluster whose shippers share a store. All its times are simulated.
type rig struct {
	*memcluster.Cluster
	t          *testing.T
	store      *storetest.Memory
	retention  time.Duration
	recipients []age.Recipient
	homes      map[string]*Home
	reports    sync.Map // by node ID, a function that returns its status
	shippers   map[*memcluster.Node]*Shipper
	stops      map[*memcluster.Node]func()
}

// withCluster runs a test against three nodes whose shippers have not started.
func withCluster(t *testing.T, test func(t *testing.T, r *rig)) {
	slow.Test(t)
	t.Parallel()
	configure := func(m *memcluster.Node) { m.ShipsLog, m.Tuning.TrailingEntries = true, 0 }
	memcluster.Run(t, 3, configure, func(t *testing.T, c *memcluster.Cluster) {
		r := &rig{Cluster: c, t: t, store: storetest.NewMemory(), retention: 7 * 24 * time.Hour,
			shippers: map[*memcluster.Node]*Shipper{}, stops: map[*memcluster.Node]func(){}}
		defer func() {
			for _, stop := range r.stops {
				stop()
			}
		}()
		c.Leader()
		c.WaitRecords()
		test(t, r)
	})
}

// withBackup runs a test against three nodes whose backup is current.
func withBackup(t *testing.T, test func(t *testing.T, r *rig)) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.ship(r.Nodes...)
		r.awaitState(Current, r.Nodes...)
		test(t, r)
	})
}

type nodeKey struct{}

// caller returns the ID of the node that is calling the store.
func caller(ctx context.Context) string {
	id, _ := ctx.Value(nodeKey{}).(string)
	return id
}

func (r *rig) ship(nodes ...*memcluster.Node) {
	for _, m := range nodes {
		s := New(Config{Store: r.store, Retention: r.retention, Recipients: r.recipients, Node: m.ID, Home: r.homes[m.ID],
			Log: slog.New(slog.DiscardHandler),
			Now: func() time.Time { return time.Now().Add(time.Duration(m.Ahead.Load())) }})
		ctx, cancel := context.WithCancel(context.WithValue(context.Background(), nodeKey{}, m.ID))
		var wg sync.WaitGroup
		replica := m.Replica
		r.run(ctx, &wg, s, replica)
		r.shippers[m], r.stops[m] = s, func() { cancel(); wg.Wait() }
	}
}

// write stores a key and returns the index of its entry.
func (r *rig) write(value string) uint64 {
	r.Settled(transport.Caller{}, memcluster.Put("key", value))
	var index uint64
	for _, m := range r.Nodes {
		if m.Replica != nil {
			index = max(index, m.View().Index())
		}
	}
	return index
}

func (r *rig) writeFor(d time.Duration) (index uint64) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		index = r.write("value")
	}
	return index
}

func (r *rig) history() *history.History {
	return history.New(r.store, r.Nodes[0].View().ClusterID(), nil)
}

// stored returns the store's chain, as a restore would find it.
func (r *rig) stored() chain {
	var c chain
	for _, b := range r.bases() {
		c.log.reach = b.Index
	}
	if c.log.reach == 0 {
		return c
	}
	for segment, err := range r.history().Segments(context.Background(), c.log.reach) {
		require.NoError(r.t, err)
		c.log.add(segment)
	}
	return c
}

func (r *rig) bases() []history.Base {
	bases, err := r.history().Bases(context.Background())
	require.NoError(r.t, err)
	return bases
}

func (r *rig) within(d time.Duration, what string, done func() bool) {
	r.t.Helper()
	for end := time.Now().Add(d); !done(); time.Sleep(50 * time.Millisecond) {
		require.True(r.t, time.Now().Before(end), "not within %v: %s", d, what)
	}
}

func (r *rig) awaitRestorable(index uint64, d time.Duration) {
	r.t.Helper()
	r.within(d, "the write is restorable", func() bool { return r.stored().log.reach >= index })
}

func (r *rig) awaitState(state State, nodes ...*memcluster.Node) {
	r.t.Helper()
	for _, m := range nodes {
		for end := time.Now().Add(3 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
			status := r.shippers[m].Status()
			if status.State == state {
				break
			}
			if time.Now().After(end) {
				r.t.Fatalf("%s is not %s: %+v\n%v", m.ID, state, status, r.store.Objects())
			}
		}
	}
}

// intercept passes the nodes' calls that match to f. The test's own calls are exempt.
func (r *rig) intercept(match func(storetest.Call) bool, f func(ctx context.Context) error) {
	r.store.SetHook(func(ctx context.Context, call storetest.Call) error {
		if caller(ctx) == "" || !match(call) {
			return nil
		}
		return f(ctx)
	})
}

func anyCall(storetest.Call) bool { return true }

func segmentUpload(c storetest.Call) bool {
	return c.Op == storetest.Put && !c.After && strings.Contains(c.Name, "/log/")
}

func baseUpload(c storetest.Call) bool {
	return c.Op == storetest.Put && !c.After && strings.Contains(c.Name, ".backup")
}

// hang ends eventually, as the real stores' operations do, but later than the shipper's own limits.
func hang(ctx context.Context) error {
	sleep(ctx, baseStallTimeout+30*time.Second)
	return cmp.Or(context.Cause(ctx), objectstore.ErrUnreachable)
}

// counter counts calls by node.
type counter struct {
	mu sync.Mutex
	by map[string]int
}

func (c *counter) count(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.by == nil {
		c.by = map[string]int{}
	}
	c.by[caller(ctx)]++
	return nil
}

func (c *counter) of(nodes ...*memcluster.Node) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range nodes {
		n += c.by[m.ID]
	}
	return n
}

// propose sends a write to a node without waiting for its response.
func propose(m *memcluster.Node) {
	m.Service.Do(transport.Caller{}, memcluster.Put("key", "lost"), func(*kvoncev1.Response) {})
}
