package service_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const mib, gib = 1 << 20, 1 << 30

// disks gives each node of a cluster a Service that samples a simulated disk.
type disks struct {
	service.Remotes
	nodes map[string]*diskNode
}

type diskNode struct {
	*service.Service
	free, total atomic.Uint64
	// distort changes the status that the node reports.
	distort atomic.Pointer[func(*kvoncev1.StatusResponse)]
	frozen  atomic.Bool
}

func withDisks(t *testing.T, nodes int, test func(*testing.T, *Cluster, *disks)) {
	withTunedDisks(t, nodes, nil, test)
}

func withTunedDisks(t *testing.T, nodes int, tune func(*Node), test func(*testing.T, *Cluster, *disks)) {
	Run(t, nodes, tune, func(t *testing.T, c *Cluster) {
		c.Leader()
		c.WaitRecords()
		d := &disks{nodes: map[string]*diskNode{}}
		for _, m := range c.Nodes {
			n := &diskNode{}
			n.free.Store(9 * gib)
			n.total.Store(10 * gib)
			n.Service = service.New(service.Identity{ID: m.ID, Disk: func() (uint64, uint64) { return n.free.Load(), n.total.Load() }}, nil)
			n.Start(m.Replica, d)
			d.nodes[m.ID] = n
		}
		ctx, stop := context.WithCancel(t.Context())
		var watching sync.WaitGroup
		defer watching.Wait() // A status request may need virtual time, which stops when the test returns.
		defer stop()
		for _, n := range d.nodes {
			watching.Go(func() { n.WatchUsage(ctx) })
		}
		test(t, c, d)
	})
}

func (d *disks) PeerStatus(ctx context.Context, id string) (*kvoncev1.StatusResponse, error) {
	if d.nodes[id].frozen.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	out := d.nodes[id].Describe()
	if change := d.nodes[id].distort.Load(); change != nil {
		(*change)(out)
	}
	if out.GetRole() == "" {
		return nil, context.DeadlineExceeded
	}
	return out, nil
}

// setFree changes the free space of some nodes, and lets the cluster react in the bubble's time.
func (d *disks) setFree(free uint64, nodes ...*Node) {
	for _, m := range nodes {
		d.nodes[m.ID].free.Store(free)
	}
	time.Sleep(10 * time.Second)
}

func (d *disks) do(m *Node, caller transport.Caller, r *kvoncev1.Request) *kvoncev1.Response {
	response := make(chan *kvoncev1.Response, 1)
	d.nodes[m.ID].Do(caller, r, func(out *kvoncev1.Response) { response <- out })
	return <-response
}

func (d *disks) put(c *Cluster) kvoncev1.Code {
	return d.do(c.Leader(), transport.Caller{}, Put("k", "v")).GetCode()
}

func requireResponse(t *testing.T, code kvoncev1.Code, outcome kvoncev1.Outcome, out *kvoncev1.Response) {
	t.Helper()
	require.Equal(t, []any{code, outcome}, []any{out.GetCode(), out.GetOutcome()}, out.GetMessage())
}

func registered(seq uint64, c *kvoncev1.Command) *kvoncev1.Request {
	r := Increment(seq, "")
	r.GetWrite().Command = c
	return r
}

func TestFullDisksRejectOnlyGrowth(t *testing.T) {
	withDisks(t, 3, func(t *testing.T, c *Cluster, d *disks) {
		do := func(r *kvoncev1.Request) *kvoncev1.Response { return d.do(c.Leader(), transport.Caller{}, r) }
		keyed := func(r *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response {
			return d.nodes[c.Leader().ID].Process(t.Context(), r)
		}
		process := func(consumer string) *kvoncev1.Request {
			return inboxRequest(consumer, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Txn: &kvoncev1.Txn{}}}})
		}
		begin := func(consumer string) *kvoncev1.Request {
			return inboxRequest(consumer, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: &kvoncev1.Begin{Owner: []byte("0123456789abcdef")}}})
		}
		require.Equal(t, kvoncev1.Code_OK, do(process("done")).GetCode())
		require.Equal(t, kvoncev1.Code_OK, keyed(keyedWrite("done", "x")).GetCode())
		grant := do(begin("begun")).GetCommand().GetInbox()
		d.setFree(50*mib, c.Nodes...)

		requireResponse(t, kvoncev1.Code_KEY_SPACE_FULL, kvoncev1.Outcome_NOT_APPLIED, do(Put("k", "v")))
		for _, out := range []*kvoncev1.Response{do(process("new")), do(begin("new")), keyed(keyedWrite("new", "x"))} {
			requireResponse(t, kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_REFUSED, out)
			require.Contains(t, out.GetMessage(), "n1, n2, n3")
		}
		require.Contains(t, d.nodes[c.Leader().ID].Budgets().Stats(), budget.Stats{Name: "disk", Rejected: 4})
		for _, n := range d.nodes {
			require.Contains(t, warningsByName(n.Service), "disk_full")
			require.Contains(t, warningsByName(n.Service), "cluster_disk_full")
		}

		require.Equal(t, kvoncev1.InboxResult_DUPLICATE, do(process("done")).GetCommand().GetInbox().GetStatus())
		require.Equal(t, kvoncev1.InboxResult_DUPLICATE, keyed(keyedWrite("done", "x")).GetCommand().GetInbox().GetStatus())
		complete := &kvoncev1.Complete{Fence: grant.GetFence(), Txn: keyedWrite("", "x").GetCall().GetProcess().GetTxn()}
		out := do(inboxRequest("begun", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Complete{Complete: complete}}))
		require.Equal(t, kvoncev1.InboxResult_PROCESSED, out.GetCommand().GetInbox().GetStatus(), out.GetMessage())
		remove := keyedWrite("remove", "x")
		remove.GetCall().GetProcess().Txn = &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{{Kind: &kvoncev1.Op_Delete{Delete: &kvoncev1.Delete{Key: []byte("x")}}}}}
		require.Equal(t, kvoncev1.Code_OK, keyed(remove).GetCode())
		refresh := keyedWrite("refresh", "x")
		refresh.GetCall().GetProcess().Txn = &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{
			{Kind: &kvoncev1.Op_Refresh{Refresh: &kvoncev1.Refresh{Key: []byte("x"), TtlMs: 1000}}}}}
		require.Equal(t, kvoncev1.Code_OK, keyed(refresh).GetCode(), "the key would expire otherwise")
		require.Equal(t, kvoncev1.Code_OK, do(Get("x")).GetCode())
		require.Equal(t, kvoncev1.Code_OK, do(unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{
			SetSettings: &kvoncev1.SetSettings{Settings: []*kvoncev1.SetSettings_Setting{{Name: "max_clients", Value: 99}}}}})).GetCode())

		d.setFree(gib, c.Nodes...)
		require.Equal(t, kvoncev1.InboxResult_PROCESSED, keyed(keyedWrite("new", "x")).GetCommand().GetInbox().GetStatus())
		require.Empty(t, warningsByName(d.nodes["n1"].Service))
	})
}

func TestFullDiskResolvesTheSequenceNumberOfARejectedWrite(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		l := c.Leader()
		register, verifier := RegisterRequest("ordered", 60_000)
		register.GetRegister().Ordered = true
		caller := transport.Caller{ClientID: d.do(l, transport.Caller{}, register).GetRegistered().GetClientId(), Verifier: verifier}
		first := d.do(l, caller, Increment(1, "n"))
		d.setFree(0, l)

		SameResponse(t, first, d.do(l, caller, Increment(1, "n")))
		requireResponse(t, kvoncev1.Code_KEY_SPACE_FULL, kvoncev1.Outcome_NOT_APPLIED, d.do(l, caller, Increment(2, "n")))
		remove := &kvoncev1.Command{Kind: &kvoncev1.Command_Delete{Delete: &kvoncev1.Delete{Key: []byte("other")}}}
		require.Equal(t, kvoncev1.Code_OK, d.do(l, caller, registered(3, remove)).GetCode(), "the next write is in order")
		require.Equal(t, kvoncev1.Code_OK, d.do(l, caller, Keepalive(2)).GetCode())
		requireResponse(t, kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Outcome_UNKNOWN, d.do(l, caller, Increment(1, "n")))

		d.setFree(gib, l)
		requireResponse(t, kvoncev1.Code_CANCELLED, kvoncev1.Outcome_NOT_APPLIED, d.do(l, caller, Increment(2, "n")))
		require.Equal(t, "1", Value(t, l, "n"), "a late copy of the rejected write must not run")
	})
}

func TestFullDiskReplaysAWriteThatIsStillInFlight(t *testing.T) {
	Run(t, 1, Slowly, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		caller := Register(t, l, "a", 60_000).Caller
		full, stop := watchedService(t, c, service.Identity{Disk: func() (uint64, uint64) { return 0, gib }})
		defer stop()
		require.Eventually(t, func() bool { return warningsByName(full)["cluster_disk_full"] != "" }, time.Minute, time.Millisecond)
		first, retry := make(chan *kvoncev1.Response, 1), make(chan *kvoncev1.Response, 1)
		l.Service.Do(caller, Increment(1, "n"), func(out *kvoncev1.Response) { first <- out })
		full.Do(caller, Increment(1, "n"), func(out *kvoncev1.Response) { retry <- out })
		SameResponse(t, <-first, <-retry)
	})
}

func TestFullLeaderTransfersLeadershipAndBlocksNobody(t *testing.T) {
	withDisks(t, 3, func(t *testing.T, c *Cluster, d *disks) {
		full := c.Leader()
		d.setFree(0, full)
		require.NotEqual(t, full.ID, c.Leader().ID)
		require.Equal(t, kvoncev1.Code_OK, d.put(c))

		third := c.Others(full)[0]
		if third == c.Leader() {
			third = c.Others(full)[1]
		}
		d.nodes[third.ID].distort.Store(new(func(s *kvoncev1.StatusResponse) { s.Role = "" }))
		d.setFree(0, full)
		require.Equal(t, kvoncev1.Code_KEY_SPACE_FULL, d.put(c), "with a voter down, the quorum needs the full node")
	})
}

func TestDiskThresholdSuitsSmallAndSharedVolumes(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		for _, x := range []struct {
			free, total uint64
			want        kvoncev1.Code
		}{
			{31 * mib, 64 * mib, kvoncev1.Code_OK},
			{15 * mib, 64 * mib, kvoncev1.Code_KEY_SPACE_FULL}, // the next log segment does not fit
			{gib, 20 * gib, kvoncev1.Code_OK},
			{200 * mib, 4000 * gib, kvoncev1.Code_OK},
			{100 * mib, 4000 * gib, kvoncev1.Code_KEY_SPACE_FULL},
			{0, 0, kvoncev1.Code_OK}, // unknown
		} {
			d.nodes["n1"].total.Store(x.total)
			d.setFree(x.free, c.Nodes...)
			require.Equal(t, x.want, d.put(c), "%+v", x)
		}
	})
}

func TestFrozenVoterDoesNotDelayTheRejection(t *testing.T) {
	withDisks(t, 3, func(t *testing.T, c *Cluster, d *disks) {
		followers := c.Others(c.Leader())
		d.nodes[followers[0].ID].frozen.Store(true)
		d.setFree(150*mib, c.Nodes...)
		require.Equal(t, kvoncev1.Code_OK, d.put(c))
		d.nodes[followers[1].ID].free.Store(mib)
		time.Sleep(600 * time.Millisecond)
		require.Equal(t, kvoncev1.Code_KEY_SPACE_FULL, d.put(c))
	})
}

func TestDiskMinimumIncludesStoredResponses(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		l := c.Leader()
		c.Settled(transport.Caller{}, Put("large", strings.Repeat("v", 100_000)))
		get := &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: []byte("large")}}}}}
		out := l.Do(Register(t, l, "a", 60_000).Caller, registered(1, &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: get}}))
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		d.setFree(128*mib+150_000, l)
		require.Equal(t, kvoncev1.Code_KEY_SPACE_FULL, d.put(c))
	})
}
