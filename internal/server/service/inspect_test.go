package service_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func clientRead(m *kvoncev1.ClientRead) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Client{Client: m}}}}
}

func locksRead(m *kvoncev1.LocksRead) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Locks{Locks: m}}}}
}

// inspect reads a client in pages of one item, and joins them.
func inspect(t *testing.T, n *Node, who string, id uint64) *kvoncev1.ClientView {
	t.Helper()
	all := &kvoncev1.ClientView{Next: &kvoncev1.ClientRead{Id: id, Limit: 1}}
	for all.Next != nil {
		v := mustCall(t, n, who, clientRead(all.Next)).GetRead().GetClient()
		require.LessOrEqual(t, max(len(v.Responses)+len(v.Verdicts), len(v.Locks)+len(v.EphemeralKeys)), 1)
		if who != "chief" {
			require.NotContains(t, v.String(), "secret")
		}
		v.Responses, v.Verdicts = append(all.Responses, v.Responses...), append(all.Verdicts, v.Verdicts...)
		v.Locks, v.EphemeralKeys = append(all.Locks, v.Locks...), append(all.EphemeralKeys, v.EphemeralKeys...)
		all = v
	}
	return all
}

func outcomesIn(v *kvoncev1.ClientView) string {
	text := fmt.Sprint(v.State, " from ", v.Info.FirstOutstanding)
	for _, r := range v.Responses {
		text += fmt.Sprintf(", %d %v", r.Sequence, r.Outcome)
	}
	for _, r := range v.Verdicts {
		text += fmt.Sprintf(", %d-%d %v", r.First, r.Last, r.Outcome)
	}
	return text
}

func TestInspectionFollowsAClientThroughRestartAndExpiry(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		g := registrar{node: l}
		app, _ := g.register("chief", "app", 20_000)
		other, _ := g.register("chief", "other", dayMs)
		l.Do(other, Increment(1, "secret"))
		mustCall(t, l, "chief", Put("text", "secret"))
		for _, seq := range []uint64{1, 2, 3, 4, 10} { // 10 becomes the last bit of the tombstone's bitmap.
			l.Do(app, Increment(seq, "secret"))
		}
		failed := l.Do(app, IncrementFrom(6, 3, "text"))
		acknowledge := Keepalive(3)
		acknowledge.GetTouch().Progress.Received = []*kvoncev1.SequenceRange{{Low: 4, High: 4}}
		l.Do(app, acknowledge)

		follower := c.Others(l)[0]
		c.SnapshotAll(l)
		c.Restart(follower)
		c.Settled(other, Keepalive(1))
		c.Applied(follower, c.Leader())
		v := inspect(t, follower, "operator", app.ClientID)
		require.Equal(t, "REGISTERED from 3, 3 APPLIED, 4 APPLIED, 6 NOT_APPLIED, 10 APPLIED", outcomesIn(v))
		require.Greater(t, v.Responses[0].Bytes, uint64(registry.ResponseOverhead))
		require.EqualValues(t, registry.ResponseOverhead, v.Responses[1].Bytes)
		require.Equal(t, failed.Term, v.Responses[2].Term)
		beyond := clientRead(&kvoncev1.ClientRead{Id: app.ClientID, AfterSequence: math.MaxUint64})
		require.Empty(t, mustCall(t, follower, "operator", beyond).GetRead().GetClient().GetResponses())

		show := func(id uint64) string { return outcomesIn(inspect(t, follower, "operator", id)) }
		time.Sleep(30 * time.Second)
		require.Equal(t, "EXPIRED from 3, 1-2 UNKNOWN, 3-4 APPLIED, 5-9 NOT_APPLIED, 10-10 APPLIED, 11-0 NOT_APPLIED",
			show(app.ClientID))

		mustCall(t, l, "chief", unregistered(settingsCommand("max_tombstones", 1)))
		c.Settled(other, &kvoncev1.Request{Kind: &kvoncev1.Request_Close{
			Close: &kvoncev1.Close{FirstOutstanding: registry.MaxSequence, Unresolved: true}}})
		time.Sleep(5 * time.Second)
		require.Equal(t, "CLOSED from 9223372036854775807, 1-9223372036854775806 UNKNOWN, 9223372036854775807-0 NOT_APPLIED",
			show(other.ClientID))
		for _, id := range []uint64{app.ClientID, 0, math.MaxUint64} {
			require.Equal(t, "UNKNOWN from 0, 1-0 UNKNOWN", show(id))
		}

		c.Isolate(follower)
		mustCall(t, l, "chief", Put("k", "v"))
		for _, r := range []*kvoncev1.Request{beyond, locksRead(&kvoncev1.LocksRead{})} {
			require.Nil(t, follower.Do(other, r).GetRead(), "the node's state is stale")
		}
	})
}

func TestInspectionNeverReportsNotAppliedAfterARestore(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		app := Register(t, l, "app", dayMs)
		l.Do(app.Caller, IncrementFrom(4, 2, "n"))
		view := l.Replica.View()
		c.Crash(l) // Copying counts as a write, so the node must not use the view anymore.
		restored := view.Copy()
		restored.Restore("clone", fsm.ID{1})
		require.Equal(t, "RESTORED from 2, 1-3 UNKNOWN, 4-4 APPLIED, 5-0 UNKNOWN",
			outcomesIn(service.ClientView(restored, nil, &kvoncev1.ClientRead{Id: app.ClientID})))
	})
}

// joinLocks registers a client that joins each lock, and puts an ephemeral key of the same name.
func (g *registrar) joinLocks(t *testing.T, name string, locks ...string) (id uint64) {
	caller, _ := g.register("chief", name, 60_000)
	var ops []*kvoncev1.Op
	for _, lock := range locks {
		ops = append(ops, &kvoncev1.Op{Kind: &kvoncev1.Op_JoinLock{JoinLock: &kvoncev1.JoinLock{Name: []byte(lock)}}},
			&kvoncev1.Op{Kind: &kvoncev1.Op_PutEphemeral{PutEphemeral: &kvoncev1.Put{Key: []byte(lock)}}})
	}
	out := g.node.Do(caller, writeRequest(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: ops}}}))
	require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
	return caller.ClientID
}

func describeLocks(entries []*kvoncev1.LockEntry) string {
	var list []string
	for _, e := range entries {
		list = append(list, fmt.Sprintf("%s %s %v", e.Name, e.ClientName, e.Held))
	}
	return strings.Join(list, ", ")
}

// requireLocks checks the listing, both in one page and in pages of one entry.
func requireLocks(t *testing.T, n *Node, who, prefix, want string) {
	t.Helper()
	m := &kvoncev1.LocksRead{Prefix: []byte(prefix)}
	all := mustCall(t, n, who, locksRead(m)).GetRead().GetLocks()
	require.Equal(t, want, describeLocks(all))
	m.Limit = 1
	for i, e := range all {
		page := mustCall(t, n, who, locksRead(m)).GetRead()
		require.Equal(t, describeLocks(all[i:i+1]), describeLocks(page.Locks))
		require.Equal(t, i < len(all)-1, page.More, "hidden locks must not count")
		m.AfterKey = e.Key
	}
}

func TestInspectionShowsOnlyReadableKeysAndLocks(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l, keys := enableAuth(t, c), kvoncev1.Grant_KEYS
		mustCall(t, l, "chief", changes(user("limited", grant(kvoncev1.Grant_MONITOR, 0, ""),
			grant(kvoncev1.Grant_WRITE, keys, "t#"), grant(kvoncev1.Grant_READ, keys, "b/1"), grant(kvoncev1.Grant_READ, keys, "b/"),
			grant(kvoncev1.Grant_READ, kvoncev1.Grant_MESSAGES, "secret"),
			&kvoncev1.Grant{Right: kvoncev1.Grant_READ, Space: keys, Name: []byte("u")})...))
		g := registrar{node: l}
		x := g.joinLocks(t, "x", "b/1")
		y := g.joinLocks(t, "y", "a/secret", "b/1", "b/2", "secret", "t", "u", "u/secret")
		c.SnapshotAll(l)
		c.Restart(l)
		c.Settled(transport.Caller{Credentials: bearer("chief")}, Put("k", "v"))

		requireLocks(t, l, "chief", "u", "u y true, u/secret y true")
		requireLocks(t, l, "limited", "", "b/1 x true, b/1 y false, b/2 y true, t y true")
		requireLocks(t, l, "limited", "b/2", "b/2 y true")
		requireLocks(t, l, "limited", "secret", "")
		requireLocks(t, l, "operator", "", "")
		v := inspect(t, l, "limited", y)
		require.Equal(t, "b/1 y false, b/2 y true, t y true", describeLocks(v.Locks))
		require.Equal(t, "[b/1 b/2 u]", fmt.Sprintf("%s", v.EphemeralKeys))
		require.Empty(t, inspect(t, l, "chief", x).EphemeralKeys, "y has taken over the key")

		mustCall(t, l, "chief", expireRequest(x))
		mustCall(t, l, "chief", unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_DeleteRange{
			DeleteRange: &kvoncev1.DeleteRange{Start: []byte("b/2"), End: []byte("c")}}}))
		requireLocks(t, l, "limited", "", "b/1 y true, t y true")
		require.Len(t, inspect(t, l, "chief", y).EphemeralKeys, 6, "a range deletion leaves stale index entries")
	})
}

func TestInspectionRequiresMonitorAndAuditsDenials(t *testing.T) {
	t.Parallel()
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := enableAuth(t, c)
		newEvents()
		for _, r := range []*kvoncev1.Request{clientRead(&kvoncev1.ClientRead{Id: 7}), locksRead(&kvoncev1.LocksRead{})} {
			mustCall(t, l, "operator", r)
			require.Equal(t, kvoncev1.Code_NOT_ALLOWED, l.Service.Call(contextAs(t, "writer"), r).GetCode())
		}
		require.Equal(t, []string{"writer|10.0.0.7:999|clients show|7|REFUSED|NOT_ALLOWED|",
			"writer|10.0.0.7:999|locks||REFUSED|NOT_ALLOWED|"}, newEvents())
	})
}
