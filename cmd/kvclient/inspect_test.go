package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// rawClient is a registered client that acknowledges no response, and does not watch its locks.
type rawClient struct {
	t        testing.TB
	kv       kvoncev1.KVClient
	hello    *kvoncev1.Hello
	sequence uint64
}

func newRawClient(t testing.TB, address, name string) *rawClient {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	c, secret := &rawClient{t: t, kv: kvoncev1.NewKVClient(conn)}, rand.Text()[:16]
	register, _ := memcluster.RegisterRequest(secret, uint64(client.MaxLockTTL.Milliseconds()))
	register.GetRegister().Name = name
	c.hello = &kvoncev1.Hello{ClientId: c.call(register).GetRegistered().GetClientId(), Secret: []byte(secret)}
	return c
}

func (c *rawClient) call(r *kvoncev1.Request) *kvoncev1.Response {
	out, err := c.kv.Call(c.t.Context(), &kvoncev1.CallRequest{Hello: c.hello, Request: r})
	require.NoError(c.t, err)
	require.Equal(c.t, kvoncev1.Code_OK, out.GetResponse().GetCode(), "%v", out)
	return out.GetResponse()
}

func (c *rawClient) write(ops ...*kvoncev1.Op) {
	c.sequence++
	r := memcluster.Increment(c.sequence, "")
	r.GetWrite().Command.Kind = &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: ops}}
	c.call(r)
}

// join joins n locks, whose names are the prefix and a number.
func (c *rawClient) join(prefix string, n int) {
	ops := make([]*kvoncev1.Op, n)
	for i := range ops {
		ops[i] = &kvoncev1.Op{Kind: &kvoncev1.Op_JoinLock{JoinLock: &kvoncev1.JoinLock{Name: fmt.Append(nil, prefix, i)}}}
	}
	for chunk := range slices.Chunk(ops, 100) {
		c.write(chunk...)
	}
}

func TestShowClientsAndLocks(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	u := newInboxUser(t, clustertest.Start(t, localcluster.Config{Nodes: 1}), "")
	holder, waiter := newRawClient(t, u.endpoints, "app\x1b[2J"), newRawClient(t, u.endpoints, "")
	for _, empty := range []string{"locks", "clients show 1"} {
		require.Contains(t, u.cli(exitOK, empty).stderr, "may not read", empty)
	}
	holder.join("a\t\xff", 1)
	waiter.join("a\t\xff", 1)
	holder.write(&kvoncev1.Op{Kind: &kvoncev1.Op_PutEphemeral{PutEphemeral: &kvoncev1.Put{Key: []byte("k\n")}}})
	require.Equal(t, `LOCK        ROLE    TOKEN  CLIENT  NAME
"a\t\xff0"  holder  1      1       "app\x1b[2J"
"a\t\xff0"  waiter  2      2       -
`, u.cli(exitOK, "locks").stdout)
	require.JSONEq(t, u.get("/v1/locks"), u.cli(exitOK, "locks -o json").stdout)
	require.Regexp(t, `(?s)^Client 1 is registered.*outstanding: 1\n.*"app\\x1b\[2J".*\n2 +applied +\d+ +\d+\n`+
		`.*"a\\t\\xff0"  holder  1\n\nEPHEMERAL-KEY\n"k\\n"\n$`, u.cli(exitOK, "clients show 1").stdout)

	u.cli(exitOK, "clients expire 1")
	require.Equal(t, "Client 1 has expired.\nFirst outstanding: 1\n"+outcomeCaveats+"\n"+
		"SEQUENCE     OUTCOME\n1 to 2       applied\n3 and later  not applied\n", u.cli(exitOK, "clients show 1").stdout)
	require.JSONEq(t, u.get("/v1/clients/show?id=1"), u.cli(exitOK, "clients show 1 -o json").stdout)
	require.Contains(t, u.cli(exitOK, "clients show 99").stdout, "1 and later  unknown")
	u.cli(exitUsage, "clients show app")

	waiter.join(strings.Repeat("b", 2000), 300) // more bytes than fit in a page
	for command, want := range map[string]int{"locks": 301, "locks b": 300, "locks --limit 7": 7, "clients show 2": 301} {
		require.Equal(t, want, strings.Count(u.cli(exitOK, command).stdout, " holder "), command)
	}
	for _, path := range []string{"/v1/locks", "/v1/clients/show?id=2"} {
		var first struct {
			Locks []any
			Next  string
		}
		require.NoError(t, json.Unmarshal([]byte(u.get(path)), &first))
		require.Equal(t, 301, len(first.Locks)+strings.Count(u.get(first.Next), `"held"`), path)
	}
}

// BenchmarkWritesWhileListingLocks compares a node's write latency while 100,000 locks are listed
// continuously with its latency when idle, and beside a control. The control lists as many locks on
// a second cluster, so it uses the same CPU time but cannot block the writes in any other way.
func BenchmarkWritesWhileListingLocks(b *testing.B) {
	measured, control := startWithLocks(b), startWithLocks(b)
	writer := measured.open(b)
	loads := []func() error{func() error { time.Sleep(500 * time.Millisecond); return nil }, control.list, measured.list}
	var latencies [3][]time.Duration
	for b.Loop() {
		for _, owner := range slices.Concat(measured.owners, control.owners) {
			owner.call(memcluster.Keepalive(1))
		}
		for i, load := range loads {
			latencies[i] = append(latencies[i], timeWritesDuring(b, writer, load)...)
		}
	}
	for _, p := range []int{50, 99} {
		var at [3]float64
		for i, name := range []string{"idle", "control", "listing"} {
			slices.Sort(latencies[i])
			at[i] = latencies[i][len(latencies[i])*p/100].Seconds() * 1000
			b.ReportMetric(at[i], fmt.Sprintf("p%d-%s-ms", p, name))
		}
		b.ReportMetric(at[2]/at[0], fmt.Sprintf("p%d-listing/idle", p))
		b.ReportMetric(at[2]/at[1], fmt.Sprintf("p%d-listing/control", p))
	}
}

func timeWritesDuring(b *testing.B, writer *client.Client, load func() error) (latencies []time.Duration) {
	done := make(chan error, 1)
	go func() { done <- load() }()
	for len(latencies) == 0 || len(done) == 0 {
		began := time.Now()
		_, err := writer.Put(b.Context(), "key", []byte("value"))
		latencies = append(latencies, time.Since(began))
		require.NoError(b, err)
	}
	require.NoError(b, <-done)
	return latencies
}

const lockOwners, locksPerOwner = 100, 1000

// nodeWithLocks is a cluster of one node, with the clients that hold its locks.
type nodeWithLocks struct {
	address string
	owners  []*rawClient
	lister  *client.Client
}

func startWithLocks(b *testing.B) *nodeWithLocks {
	n := &nodeWithLocks{address: clustertest.Start(b, localcluster.Config{Nodes: 1}).Nodes()[0].ClientAddress()}
	for i := range lockOwners {
		n.owners = append(n.owners, newRawClient(b, n.address, "worker@host:1234"))
		n.owners[i].join(fmt.Sprintf("jobs/%d/", i), locksPerOwner)
	}
	n.lister = n.open(b)
	return n
}

func (n *nodeWithLocks) open(b *testing.B) *client.Client {
	c, err := client.Open(b.Context(), client.WithEndpoints(n.address), client.WithEagerRegistration())
	require.NoError(b, err)
	b.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func (n *nodeWithLocks) list() error {
	missing := lockOwners * locksPerOwner
	for _, err := range n.lister.ListLocks(context.Background(), "") {
		if missing--; err != nil {
			return err
		}
	}
	if missing != 0 {
		return fmt.Errorf("%d locks are missing", missing)
	}
	return nil
}
