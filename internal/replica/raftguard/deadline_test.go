package raftguard

import (
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// fixedConnLayer is a stream layer whose Dial returns a connection supplied by the test.
type fixedConnLayer struct {
	raft.StreamLayer
	conn net.Conn
}

func (d fixedConnLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return d.conn, nil }

// sendToSlowReader writes the given number of bytes with a fixed deadline, as Raft does. The peer
// reads at a rate of bytesPerSecond.
func sendToSlowReader(t *testing.T, guarded bool, size, bytesPerSecond int) error {
	near, far := net.Pipe()
	var reader sync.WaitGroup
	defer reader.Wait()
	defer near.Close()
	reader.Go(func() {
		for b := make([]byte, bytesPerSecond); ; <-time.After(time.Second) {
			if _, err := far.Read(b); err != nil {
				return
			}
		}
	})
	var layer raft.StreamLayer = fixedConnLayer{conn: near}
	if guarded {
		layer = Paced{layer}
	}
	c, err := layer.Dial("f", time.Second)
	require.NoError(t, err)
	require.NoError(t, c.SetDeadline(time.Now().Add(3*time.Second)))
	_, err = c.Write(make([]byte, size))
	return err
}

// Sending one large entry takes longer than Raft's RPC timeout. Without the guard, the follower
// never receives that entry or any later one.
func TestLargeEntryIsDeliveredOverSlowLink(t *testing.T) {
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		synctest.Test(t, func(t *testing.T) {
			err := sendToSlowReader(t, guarded, 2<<20, 20<<10)
			if guarded {
				require.NoError(t, err)
				require.ErrorIs(t, sendToSlowReader(t, true, 2<<20, 1<<10), os.ErrDeadlineExceeded, "a peer below the minimum link speed")
				return
			}
			require.ErrorIs(t, err, os.ErrDeadlineExceeded, "fault reproduced")
		})
	})
}

// sizeLimitedTransport is a transport on which RPCs larger than maxBytes time out.
type sizeLimitedTransport struct {
	*raft.InmemTransport
	maxBytes atomic.Int64
}

func (n *sizeLimitedTransport) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	size := 0
	for _, l := range req.Entries {
		size += len(l.Data)
	}
	if int64(size) > n.maxBytes.Load() {
		return os.ErrDeadlineExceeded
	}
	return n.InmemTransport.AppendEntries(id, target, req, resp)
}

// AppendEntriesPipeline implements raft.Transport. Pipelining is not supported.
func (n *sizeLimitedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// A follower has missed more data than one RPC can deliver in time. Without the guard, Raft keeps
// resending all of it in a single RPC, and the follower never catches up.
func TestFollowerCatchesUpOnManyLargeEntries(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		trs := inmem("a", "b")
		b := newPeer(t, "b", trs[1])
		inner := &sizeLimitedTransport{InmemTransport: trs[0]}
		inner.maxBytes.Store(maxMessageBytes)
		n := newNode("a", inner)
		if guarded {
			n.transport = NewTransport(inner, "a")
		}
		n.bootstrap(t, voters("a", "b"))
		r := n.start(t)
		elect(t, r, b, "a", "a")
		inner.maxBytes.Store(0)
		var all []raft.Future
		for range 8 {
			all = append(all, r.Apply(make([]byte, maxMessageBytes/2), time.Minute))
		}
		require.ErrorIs(t, Await(within(t, time.Second), all[0]), ErrAbandoned)
		inner.maxBytes.Store(maxMessageBytes)
		err := Await(within(t, 10*time.Minute), all[len(all)-1])
		if guarded {
			require.NoError(t, err, "the remaining entries are sent in later RPCs")
			return
		}
		require.ErrorIs(t, err, ErrAbandoned, "fault reproduced")
	})
}
