package replica_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// backlog holds up a leader's apply goroutine, so that requests wait in the proposer.
type backlog struct {
	leader    *Node
	release   func()
	responses []chan *kvoncev1.Response
}

func newBacklog(t *testing.T, l *Node) *backlog {
	time.Sleep(time.Second)
	synctest.Wait()
	blocked, release := context.WithCancel(t.Context())
	l.BlockApply(blocked.Done())
	return &backlog{leader: l, release: release}
}

// add sends a request, and returns its position in the result of finish.
func (b *backlog) add(caller transport.Caller, r *kvoncev1.Request) int {
	out := make(chan *kvoncev1.Response, 1)
	b.responses = append(b.responses, out)
	b.leader.Service.Do(caller, r, func(r *kvoncev1.Response) { out <- r })
	synctest.Wait()
	return len(b.responses) - 1
}

// finish returns the log index of each request, and requires that all have succeeded.
func (b *backlog) finish(t *testing.T) (indexes []uint64) {
	b.release()
	for _, out := range b.responses {
		r := <-out
		require.Equal(t, kvoncev1.Code_OK, r.Code, r.Message)
		indexes = append(indexes, r.Index)
	}
	return indexes
}

func connection(address string) transport.Caller {
	return transport.Caller{Credentials: access.Credentials{Address: address}}
}

func TestOtherCallersAndKeepalivesOvertakeABacklog(t *testing.T) {
	t.Parallel()
	Run(t, 1, func(m *Node) { m.Tuning.BatchRequests = 4 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		busy, other := Register(t, l, "busy", 60_000), Register(t, l, "other", 60_000)
		b := newBacklog(t, l)
		for seq := range uint64(40) {
			b.add(busy.Caller, Increment(seq+1, "n"))
		}
		b.add(busy.Caller, Put("n", "last"))
		closed := b.add(busy.Caller, &kvoncev1.Request{Kind: &kvoncev1.Request_Close{Close: &kvoncev1.Close{FirstOutstanding: 1}}})
		write, put := b.add(other.Caller, Increment(1, "m")), b.add(connection("a:1"), Put("k", "v"))
		keepalive := b.add(busy.Caller, Keepalive(1))

		indexes := b.finish(t)
		require.True(t, slices.IsSorted(indexes[:closed+1]), "a client's requests keep their order")
		require.Equal(t, "last", Value(t, l, "n"))
		inFlight := indexes[1]
		require.Equal(t, inFlight+1, indexes[keepalive])
		require.LessOrEqual(t, max(indexes[write], indexes[put]), inFlight+2, "the busy client gets at most one more turn")
	})
}

func TestAppendsToALargeValueAreSpreadOverEntries(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		busy := connection("a:1")
		c.Settled(busy, Put("large", strings.Repeat("x", 500_000)))
		b := newBacklog(t, l)
		for range 200 {
			b.add(busy, &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{
				Kind: &kvoncev1.Command_Append{Append: &kvoncev1.Append{Key: []byte("large"), Suffix: []byte("x")}}}}})
		}
		other := b.add(connection("b:1"), Put("k", "v"))
		indexes := b.finish(t)
		require.Less(t, indexes[other], indexes[other-1])
	})
}
