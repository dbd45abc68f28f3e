package node

import (
	"context"
	"fmt"
	"iter"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
)

// smallHistory is the lowest allowed value of --watch-history-bytes.
const smallHistory = 64 << 10

// startForWatches starts a cluster whose nodes keep a watch history of the given size.
func startForWatches(t *testing.T, nodes, historyBytes int) *netCluster {
	c := newNetCluster(t, nodes)
	for _, m := range c.nodes {
		m.config.Tuning.WatchHistoryBytes = historyBytes
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	return c
}

// pulledWatch is a watch that makes progress only while the test reads from it.
type pulledWatch struct {
	t    *testing.T
	pull func() (client.WatchBatch, error, bool)
}

// pullWatch watches a prefix. The watch starts with the first read. Each read has its own deadline,
// because a watch may span several restarts and elections.
func pullWatch(t *testing.T, k *client.Client, prefix string, options ...client.WatchOption) *pulledWatch {
	ctx, cancel := context.WithCancel(t.Context())
	pull, stop := iter.Pull2(k.Watch(ctx, prefix, append(options, client.WatchPrefix())...))
	t.Cleanup(stop)
	return &pulledWatch{t, func() (client.WatchBatch, error, bool) {
		defer time.AfterFunc(testTimeout, cancel).Stop()
		return pull()
	}}
}

func (w *pulledWatch) next() client.WatchBatch {
	w.t.Helper()
	b, err, ok := w.pull()
	require.True(w.t, ok)
	require.NoError(w.t, err)
	return b
}

// expect checks that the next events match want. Each event is written as "type key" or as "reset".
func (w *pulledWatch) expect(want ...string) {
	w.t.Helper()
	var got []string
	for len(got) < len(want) {
		b := w.next()
		if b.Reset {
			got = append(got, "reset")
		}
		for _, e := range b.Events {
			got = append(got, fmt.Sprint(e.Type, " ", e.Key))
		}
	}
	require.Equal(w.t, want, got)
}

func (w *pulledWatch) fails(want error) {
	w.t.Helper()
	b, err, _ := w.pull()
	require.ErrorIs(w.t, err, want, "%v", b)
}

// putSized writes a value of a given size and returns its revision.
func putSized(t *testing.T, k *client.Client, key string, size int) uint64 {
	t.Helper()
	r, err := k.Put(testContext(t), key, []byte(strings.Repeat("v", size)))
	require.NoError(t, err)
	return r.Revision
}

// displaceHistory pushes all earlier events out of a watch history of size smallHistory. It does so
// by writing to a key that no test watches.
func displaceHistory(t *testing.T, k *client.Client) (revision uint64) {
	for range 6 {
		revision = putSized(t, k, "filler", smallHistory/4)
	}
	return revision
}

// cuttableLink is a dialer whose connections the test can break.
type cuttableLink struct {
	mu    sync.Mutex
	conns []net.Conn
}

func (l *cuttableLink) option() client.Option {
	return client.WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err == nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.conns = append(l.conns, conn)
		}
		return conn, err
	}))
}

func (l *cuttableLink) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		_ = conn.Close()
	}
	l.conns = nil
}
