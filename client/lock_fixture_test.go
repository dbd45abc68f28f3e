package client

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
)

// faultyLink is one client's network link. A test can cut the link or make it drop all responses.
type faultyLink struct {
	mu        sync.Mutex
	conns     []net.Conn
	down      bool
	dropReads bool
	// frozen is the number of conns, counted from the oldest, that no longer deliver anything.
	frozen int
}

type faultyConn struct {
	net.Conn
	link *faultyLink
}

func (c faultyConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		c.link.mu.Lock()
		drop := c.link.dropReads || slices.Contains(c.link.conns[:c.link.frozen], c.Conn)
		c.link.mu.Unlock()
		if !drop || err != nil {
			return n, err
		}
	}
}

// set closes the link's connections. While the link is down, new connections are rejected.
func (l *faultyLink) set(down bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		_ = conn.Close()
	}
	l.conns, l.down, l.dropReads, l.frozen = nil, down, false, 0
}

func (l *faultyLink) cut()  { l.set(true) }
func (l *faultyLink) heal() { l.set(false) }

func (l *faultyLink) loseResponses() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropReads = true
}

// freeze silences the open connections without closing them, as a suspended leader does. New
// connections work, like those to its successor.
func (l *faultyLink) freeze() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.frozen = len(l.conns)
}

func (f *inboxFixture) overFaultyLink(options ...Option) (*Client, *faultyLink) {
	link := &faultyLink{}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		conn, err := f.listener.Load().DialContext(ctx)
		if err != nil {
			return nil, err
		}
		link.mu.Lock()
		defer link.mu.Unlock()
		if link.down {
			return nil, errors.Join(errors.New("the link is down"), conn.Close())
		}
		link.conns = append(link.conns, conn)
		return faultyConn{conn, link}, nil
	}
	c, err := Open(f.t.Context(), append(options, WithPinnedEndpoints("127.0.0.1:1"),
		WithDialOptions(grpc.WithContextDialer(dial)), WithLogger(slog.New(slog.DiscardHandler)))...)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = c.Close(f.t.Context()) })
	return c, link
}

func withLocks(t *testing.T, test func(*testing.T, *inboxFixture)) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		defer func() { _ = f.Close(within(t, time.Second)) }()
		test(t, f)
	})
}

// another returns a second client, which is shut down at the end of the test.
func (f *inboxFixture) another(options ...Option) *Client {
	c := f.connect(options...)
	f.t.Cleanup(func() { _ = c.Close(f.t.Context()) })
	return c
}

func (f *inboxFixture) mustLock(c *Client, options ...LockOption) *Lock {
	l, err := c.Lock(within(f.t, time.Minute), "job", options...)
	require.NoError(f.t, err)
	return l
}

func (f *inboxFixture) queue() (keys []string) {
	for kv, err := range f.List(f.t.Context(), "job#") {
		require.NoError(f.t, err)
		keys = append(keys, kv.Key)
	}
	return keys
}

func (f *inboxFixture) awaitQueue(length int) []string {
	f.t.Helper()
	require.Eventually(f.t, func() bool { return len(f.queue()) == length }, time.Minute, 10*time.Millisecond)
	return f.queue()
}

type acquisition struct {
	lock *Lock
	err  error
}

// enqueue starts a Lock call and waits until it has joined the queue.
func (f *inboxFixture) enqueue(ctx context.Context, c *Client, options ...LockOption) <-chan acquisition {
	before := len(f.queue())
	result := make(chan acquisition, 1)
	go func() {
		l, err := c.Lock(ctx, "job", options...)
		result <- acquisition{l, err}
	}()
	f.awaitQueue(before + 1)
	synctest.Wait() // The key is visible before the caller receives the response to its request to join the queue.
	return result
}

func receiveSoon[T any](t *testing.T, ch <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-ch:
	case <-time.After(2 * time.Minute):
		t.Fatal("timed out")
	}
	return value
}

func requireWaiting(t *testing.T, waiter <-chan acquisition) {
	t.Helper()
	<-time.After(time.Second)
	synctest.Wait()
	require.Empty(t, waiter)
}

func (f *inboxFixture) registrations() int {
	r, err := f.ListClients(f.t.Context(), 0, 100)
	require.NoError(f.t, err)
	return len(r.GetClients())
}
