package nodetest

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
)

func (f *inboxFixture) overFaultyLink(options ...Option) (*Client, *fake.FaultyLink) {
	link := &fake.FaultyLink{}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		conn, err := f.listener.Load().DialContext(ctx)
		if err != nil {
			return nil, err
		}
		return link.Carry(conn)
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
