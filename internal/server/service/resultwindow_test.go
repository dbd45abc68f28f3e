package service_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestOneUsersSessionsShareALimitOnLargeResults(t *testing.T) {
	Run(t, 1, func(m *Node) { Slowly(m); m.Tuning.BatchRequests = 8 }, func(t *testing.T, c *Cluster) {
		leader := enableAuth(t, c)
		c.Settled(transport.Caller{Credentials: bearer("chief")}, Put("a/large", strings.Repeat("x", 900_000)))
		get := &kvoncev1.Op{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: []byte("a/large")}}}
		request := unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{get}}}})
		const sessions = 200
		responses, bytes := make(chan *kvoncev1.Response, sessions), 0
		for i := range uint64(sessions) {
			leader.Service.Do(transport.Caller{Credentials: bearer("writer"), Session: i + 1}, request, func(r *kvoncev1.Response) { responses <- r })
		}
		other := transport.Caller{Credentials: bearer("reader"), Session: sessions + 1}
		requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, leader.Do(other, request))
		for range sessions {
			bytes += (<-responses).SizeVT()
		}
		require.Less(t, bytes, transport.MaxHeldBytes)
	})
}

func TestBurstOfLargeResultsIsRefusedBeforeItOverflowsItsSession(t *testing.T) {
	key := []byte("large")
	for name, op := range map[string]*kvoncev1.Op{
		"get":   {Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: key}}},
		"range": {Kind: &kvoncev1.Op_Range{Range: &kvoncev1.Range{Start: key}}},
	} {
		t.Run(name, func(t *testing.T) {
			Run(t, 2, func(m *Node) { Slowly(m); m.Tuning.BatchRequests = 8 }, func(t *testing.T, c *Cluster) {
				leader := c.Leader()
				c.WaitRecords()
				c.Settled(transport.Caller{}, Put("large", strings.Repeat("x", 900_000)))
				for _, node := range c.Nodes {
					c.Applied(node, leader)
					request := func() *kvoncev1.Request {
						r := unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{op}}}})
						r.Forward = true
						return r
					}
					const burst = 100
					responses := make(chan *kvoncev1.Response, burst)
					for range burst {
						node.Service.Do(transport.Caller{Session: 1}, request(), func(r *kvoncev1.Response) { responses <- r })
					}
					requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, node.Do(transport.Caller{Session: 2}, request()))
					bytes := 0
					for range burst {
						r := <-responses
						if bytes += r.SizeVT(); r.GetCode() != kvoncev1.Code_OK {
							requireResponse(t, kvoncev1.Code_BUSY, kvoncev1.Outcome_REFUSED, r)
						}
					}
					require.Less(t, bytes, transport.MaxHeldBytes/2)
					requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, node.Do(transport.Caller{Session: 1}, request()))
				}
			})
		})
	}
}
