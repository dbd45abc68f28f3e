package client

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Endpoints may be given as they appear in a configuration file: comma-separated, with spaces and a
// trailing comma.
func TestEndpointsAcceptCommaSeparatedLists(t *testing.T) {
	f := newFakeCluster(t, 3)
	list := " " + strings.Join(f.Endpoints(), ", ") + ","
	for _, o := range []Option{WithEndpoints(list), WithPinnedEndpoints(strings.Split(list, ",")...)} {
		_, err := f.open(o).Put(testCtx(t), "k", []byte("v"))
		require.NoError(t, err)
	}
	_, err := Open(t.Context(), WithEndpoints("http://127.0.0.1:4301/"))
	require.ErrorContains(t, err, "is an HTTP URL; use host:port")
	_, err = f.open().Status(testCtx(t), "http://127.0.0.1:4301/")
	require.ErrorIs(t, err, ErrInvalid)
}

func TestLoopbackAddressesAreRecognized(t *testing.T) {
	for addr, want := range map[string]bool{
		"127.0.0.1:4101": true, "127.8.8.8:1": true, "[::1]:4101": true, ":4101": true, "localhost:4101": true, "LocalHost.:4101": true, "n1.localhost:4101": true,
		"10.0.0.1:4101": false, "kv.example.org:4101": false, "localhost.example.org:4101": false, "dns:///localhost": false,
	} {
		require.Equal(t, want, typed.Loopback(addr), addr)
	}
}

// A message whose key is too long can never be processed, so Handle dead-letters it in the queue.
func TestHandleDeadLettersMessageWithOversizedKey(t *testing.T) {
	f := newFakeCluster(t, 1)
	q := &fakeDelivery{}
	_, err := f.open().Consumer("c").Handle(testCtx(t), Message{Key: strings.Repeat("m", 4097), Delivery: q}, func(context.Context, *Work) ([]byte, error) { return nil, nil })
	require.ErrorIs(t, err, ErrKeyTooLong)
	require.Equal(t, "dead letter", q.action)
	require.ErrorIs(t, q.reason, ErrInvalid)
}

// The error of a failed write includes the unreachable address, and states whether the leader
// advertised that address.
func TestErrorsNameTheUnreachableAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		const gone = "passthrough:///kv9.example.org:4101"
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action {
			a := fake.Reject(kvoncev1.Code_NOT_LEADER)
			a.Response.Leader = &kvoncev1.Leader{NodeId: "n9", ClientAddress: gone}
			return a
		})
		_, err := f.open().Put(within(t, 3*time.Second), "k", nil)
		require.ErrorContains(t, err, gone)
		_, err = f.open(WithEndpoints(gone)).Put(within(t, 3*time.Second), "k", nil)
		require.ErrorContains(t, err, gone)
		require.Equal(t, NotApplied, OutcomeOf(err))
	})
}

// A negative duration is rejected before anything is sent. It must not be treated as 0, which means
// no limit.
func TestNegativeDurationsAreRejected(t *testing.T) {
	f := newFakeCluster(t, 1)
	c, ctx := f.open(), testCtx(t)
	put := OpPut("k", nil, TTL(-1))
	for name, call := range map[string]func() error{
		"put":         func() error { _, err := c.Put(ctx, "k", nil, TTL(-1), ReturnPrevious()); return err },
		"swap":        func() error { _, err := c.CompareAndSwap(ctx, Absent("k"), nil, TTL(-1)); return err },
		"transaction": func() error { _, err := c.Txn().Then(put, OpGet("k")).Commit(ctx); return err },
		"else":        func() error { _, err := c.Txn().Else(put).Commit(ctx); return err },
		"message":     func() error { _, err := c.Consumer("c").Process(ctx, Message{Key: "m"}, c.Txn().Then(put)); return err },
		"lease":       func() error { _, _, err := c.Consumer("c", WithLease(-1)).Begin(ctx, Message{Key: "m"}); return err },
		"external": func() error {
			_, _, err := c.Consumer("c", WithExternal(-1), WithLease(1)).Begin(ctx, Message{Key: "m"})
			return err
		},
		"spans": func() error { _, err := c.Inbox().DeclareConsumer(ctx, "c", Spans{EntityRetention: -1}); return err },
		"get":   func() error { _, err := c.Get(ctx, "k", MaxAge(-1)); return err },
		"stats": func() error { _, err := c.Inbox().Stats(ctx, MaxAge(-1)); return err },
		"list": func() error {
			for _, err := range c.List(ctx, "", MaxAge(-1)) {
				return err
			}
			return nil
		},
		"messages": func() error {
			for _, err := range c.Inbox().Messages(ctx, "c", MessageDead, -1) {
				return err
			}
			return nil
		},
	} {
		err := call()
		require.ErrorIs(t, err, ErrInvalid, name)
		require.ErrorContains(t, err, "must not be negative", name)
		require.Equal(t, NotApplied, OutcomeOf(err), name)
	}
	require.Empty(t, f.Requests(func(*kvoncev1.Request) bool { return true }))
}

// An invalid consumer option is not the message's fault, so the message must be retried, not
// dead-lettered.
func TestInvalidConsumerOptionDoesNotDeadLetterMessages(t *testing.T) {
	f := newFakeCluster(t, 1)
	q := &fakeDelivery{}
	_, err := f.open().Consumer("c", WithLease(-1)).Handle(testCtx(t), Message{Key: "m", Delivery: q}, nil)
	require.ErrorIs(t, err, ErrInvalid)
	require.Equal(t, "retry", q.action)
}

type fakeDelivery struct {
	action string
	reason error
}

func (q *fakeDelivery) Ack() error                { q.action = "ack"; return nil }
func (q *fakeDelivery) Retry(time.Duration) error { q.action = "retry"; return nil }
func (q *fakeDelivery) DeadLetter(r error) error  { q.action, q.reason = "dead letter", r; return nil }

// With WithoutWaitingForRoom, a write fails immediately if the client registry is full, and the
// error reports when to retry.
func TestWriteCanBeConfiguredToFailFastWhenRegistryIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.Registry.MaxClients = 0
		c := f.open(WithoutWaitingForRoom())
		begin := time.Now()
		_, err := c.Put(testCtx(t), "k", []byte("v"))
		require.ErrorIs(t, err, ErrClientsFull)
		require.ErrorContains(t, err, "try again in 20ms")
		require.Equal(t, NotApplied, OutcomeOf(err))
		require.Less(t, time.Since(begin), time.Second)

		f.Registry.Mu.Lock()
		f.Registry.MaxClients = 1
		f.Registry.Mu.Unlock()
		_, err = c.Put(testCtx(t), "k", []byte("v"))
		require.NoError(t, err, "the next write retries the registration")
	})
}
