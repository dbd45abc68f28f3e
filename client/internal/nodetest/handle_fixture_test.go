package nodetest

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// inboxFixture is a client of a real single-node cluster that runs in memory, on virtual time.
type inboxFixture struct {
	*Client
	t        *testing.T
	cluster  *memcluster.Cluster
	log      lockedbuffer.Buffer
	server   *transport.Server
	listener atomic.Pointer[bufconn.Listener]
	latency  atomic.Int64 // a time.Duration by which each write to the node is delayed
	byteTime atomic.Int64 // a further time.Duration for each byte written
	readTime atomic.Int64 // a time.Duration for each byte read
	// These are the time.Durations that each write waits before and after it is applied.
	queueTime, responseTime atomic.Int64
	// consumerNames maps each *Consumer from the method Consumer to its name.
	consumerNames sync.Map
}

type delayedConn struct {
	net.Conn
	latency, byteTime, readTime *atomic.Int64
}

func (c delayedConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(c.latency.Load() + int64(len(b))*c.byteTime.Load()))
	return c.Conn.Write(b)
}

func (c delayedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(time.Duration(int64(n) * c.readTime.Load()))
	return n, err
}

// slowService delays writes, as an overloaded leader does. Keepalives overtake them there too.
type slowService struct {
	*service.Service
	fixture *inboxFixture
}

func (s slowService) Do(caller transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	queueTime, responseTime := time.Duration(s.fixture.queueTime.Load()), time.Duration(s.fixture.responseTime.Load())
	if r.GetWrite() == nil || queueTime+responseTime == 0 {
		s.Service.Do(caller, r, reply)
		return
	}
	replyLate := func(response *kvoncev1.Response) { time.AfterFunc(responseTime, func() { reply(response) }) }
	time.AfterFunc(queueTime, func() { s.Service.Do(caller, r, replyLate) })
}

// withInbox waits for the highest feature level. Until then, a batch of leases would wait, and the
// messages that are sent singly would overtake it.
func withInbox(t *testing.T, test func(*testing.T, *inboxFixture)) {
	withNewCluster(t, func(t *testing.T, f *inboxFixture) {
		f.cluster.WaitRecords()
		test(t, f)
	})
}

// withNewCluster starts a test as soon as the cluster has a leader.
func withNewCluster(t *testing.T, test func(*testing.T, *inboxFixture)) {
	memcluster.Run(t, 1, nil, func(t *testing.T, c *memcluster.Cluster) {
		f := &inboxFixture{t: t, cluster: c}
		c.Leader()
		f.serve()
		defer f.stopServing()
		f.Client = f.connect()
		defer testclient.DriverOf(f.Client).Stop()
		test(t, f)
	})
}

func (f *inboxFixture) connect(options ...Option) *Client {
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		conn, err := f.listener.Load().DialContext(ctx)
		if err != nil {
			return nil, err
		}
		return delayedConn{conn, &f.latency, &f.byteTime, &f.readTime}, nil
	}
	c, err := Open(f.t.Context(), append(options, WithPinnedEndpoints("127.0.0.1:1"),
		WithDialOptions(grpc.WithContextDialer(dial)), WithLogger(slog.New(slog.NewTextHandler(&f.log, nil))))...)
	require.NoError(f.t, err)
	return c
}

// Consumer is like Client.Consumer, and lets nameOf find the consumer's name.
func (f *inboxFixture) Consumer(name string, options ...ConsumerOption) *Consumer {
	c := f.Client.Consumer(name, options...)
	f.consumerNames.Store(c, name)
	return c
}

func (f *inboxFixture) nameOf(c *Consumer) string {
	name, found := f.consumerNames.Load(c)
	require.True(f.t, found, "the consumer belongs to another client")
	return name.(string)
}

func (f *inboxFixture) serve() {
	server := transport.NewServer(slowService{f.cluster.Leader().Service, f}, transport.ServerOptions{Logger: slog.New(slog.DiscardHandler)})
	listener := bufconn.Listen(1 << 20)
	f.server = server
	f.listener.Store(listener)
	go func() { _ = server.Serve(listener) }()
}

func (f *inboxFixture) stopServing() { f.server.GracefulStop(within(f.t, time.Second)) }

func (f *inboxFixture) set(setting string, value uint64) {
	_, err := f.SetSettings(f.t.Context(), map[string]uint64{setting: value})
	require.NoError(f.t, err)
}

func (f *inboxFixture) store(key, value string) {
	_, err := f.Put(f.t.Context(), key, []byte(value))
	require.NoError(f.t, err)
}

func (f *inboxFixture) value(key string) string {
	r, err := f.Get(f.t.Context(), key)
	if !errors.Is(err, ErrNotFound) {
		require.NoError(f.t, err)
	}
	return string(r.Value)
}

func (f *inboxFixture) record(c *Consumer) MessageRecord {
	r, err := f.Inbox().Message(f.t.Context(), f.nameOf(c), payment.Key)
	require.NoError(f.t, err)
	return r
}

// handled records the result of a Handle call and the action that Handle reported to the queue.
type handled struct {
	receipt   Receipt
	err, dead error
	acked     bool
	delay     time.Duration
}

func (h *handled) Ack() error                      { h.acked = true; return nil }
func (h *handled) Retry(delay time.Duration) error { h.delay = delay; return nil }
func (h *handled) DeadLetter(reason error) error   { h.dead = reason; return nil }

func handleOnce(ctx context.Context, c *Consumer, m Message, h Handler) *handled {
	out := &handled{}
	m.Delivery = out
	out.receipt, out.err = c.Handle(ctx, m, h)
	return out
}

// redeliverUntilAcked acts as a broker that honours the requested delays.
func redeliverUntilAcked(ctx context.Context, c *Consumer, m Message, h Handler) (out *handled) {
	for range 5 {
		if out = handleOnce(ctx, c, m, h); out.acked {
			break
		}
		<-time.After(out.delay)
	}
	return out
}

const shortLease = 2 * time.Second

var (
	errInjected  = errors.New("injected failure")
	errBankDown  = errors.New("the bank is down")
	externalMode = []ConsumerOption{WithLease(shortLease), WithExternal(24 * time.Hour)}
	// unleasedModes are those in which the handler gets no grant.
	unleasedModes = map[string][]ConsumerOption{"plain": nil, "leaseless": {WithoutLease()}}
	localModes    = map[string][]ConsumerOption{"plain": nil, "leaseless": {WithoutLease()}, "lease": {WithLease(shortLease)}}
	allModes      = map[string][]ConsumerOption{"plain": nil, "leaseless": {WithoutLease()}, "lease": {WithLease(shortLease)},
		"external": externalMode, "no window": {WithLease(shortLease), WithExternal(0)}}
)

func returning(err error) Handler {
	return func(context.Context, *Work) ([]byte, error) { return nil, err }
}

func applying(op Op) Handler {
	return func(_ context.Context, w *Work) ([]byte, error) {
		w.Txn.Then(op)
		return nil, nil
	}
}

// preceded returns a handler that first runs the given callback and then runs h.
func preceded(before func(), h Handler) Handler {
	return func(ctx context.Context, w *Work) ([]byte, error) {
		before()
		return h(ctx, w)
	}
}
