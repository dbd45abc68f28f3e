//go:build unix

package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// rollout is a cluster of three nodes whose versions change one at a time.
type rollout struct {
	hosts
	running map[int]*program
	callers []*caller
}

func (r *rollout) restart(n int, binary string, flags ...string) {
	if p := r.running[n]; p != nil {
		p.kill() // Without a last snapshot, the next version must replay the log.
	}
	r.running[n] = startBinary(r.t, binary, append(r.args(n), flags...)...)
}

func (r *rollout) lead(leader int) {
	for n := range r.running {
		require.Eventually(r.t, func() bool { return readyz(r.base+n-1) == http.StatusOK }, clustertest.ReadyTimeout, 20*time.Millisecond)
	}
	r.kvclient(leader, "member", "transfer-leader", fmt.Sprint("--to=n", leader))
}

// awaitEqualStates waits until all nodes have the given feature level and the same digest.
func (r *rollout) awaitEqualStates(level uint32) {
	c := r.open(1)
	defer func() { require.NoError(r.t, c.Close(r.t.Context())) }()
	require.EventuallyWithT(r.t, func(t *assert.CollectT) {
		digests := map[string]bool{}
		for n := range r.running {
			status, err := c.Status(r.t.Context(), r.address(n, 0))
			require.NoError(t, err)
			require.Equal(t, level, status.GetFeatureLevel())
			require.NotEmpty(t, status.GetDigest())
			digests[status.GetDigest()] = true
		}
		require.Len(t, digests, 1)
	}, clustertest.ReadyTimeout, 20*time.Millisecond)
}

// open returns a client that reaches only node n.
func (h hosts) open(n int, options ...client.Option) *client.Client {
	options = append(options, client.WithPinnedEndpoints(h.address(n, 0)), client.WithLogger(slog.New(slog.DiscardHandler)))
	c, err := client.Open(h.t.Context(), options...)
	require.NoError(h.t, err)
	return c
}

// expectRejections tries every feature through node n, and keeps the callers for a later retry.
func (r *rollout) expectRejections(route string, n int) {
	for _, f := range featuresOfLevel8 {
		c := &caller{hosts: r.hosts, feature: f, node: n, name: route + "-" + f.name}
		r.callers = append(r.callers, c)
		r.t.Run(c.name, func(t *testing.T) { c.callInEveryWay(t, expectation{rejected: true}) })
	}
	r.handleConcurrently(route, n)
}

// handleConcurrently delivers so many messages at once that their leases would share batches. The
// cluster rejects those batches, so the client must send the calls singly.
func (r *rollout) handleConcurrently(name string, n int) {
	const messages = 100
	ctx, kv := r.t.Context(), r.open(n)
	consumer := kv.Consumer(name, client.WithMaxAttempts(1))
	count := func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpIncrement(name, 1))
		return nil, nil
	}
	var deliveries sync.WaitGroup
	for i := range 2 * messages {
		deliveries.Go(func() {
			_, err := consumer.Handle(ctx, client.Message{Key: fmt.Sprint(i % messages)}, count)
			assert.NoError(r.t, err, name)
		})
	}
	deliveries.Wait()
	total, err := kv.Get(ctx, name)
	require.NoError(r.t, err)
	require.Equal(r.t, fmt.Sprint(messages), string(total.Value), name)
	require.NoError(r.t, kv.Close(ctx))
}

// oneMessage is a broker with a single message.
type oneMessage struct {
	received    bool
	acked, dead atomic.Bool
}

func (m *oneMessage) Receive(ctx context.Context, _ int) ([]consume.Envelope, error) {
	if m.received {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	m.received = true
	return []consume.Envelope{{Message: client.Message{Key: "message"}, Settler: m}}, nil
}

func (m *oneMessage) Ack(context.Context) error {
	m.acked.Store(true)
	return nil
}

func (m *oneMessage) DeadLetter(context.Context, error) error {
	m.dead.Store(true)
	return nil
}

func (*oneMessage) Open(context.Context, consume.SourceConfig) error { return nil }
func (*oneMessage) Close(context.Context) error                      { return nil }
func (*oneMessage) Heartbeat(context.Context) error                  { return nil }
func (*oneMessage) Release(context.Context) error                    { return nil }

// startConsumer runs a consumer of one message that needs put_next. The returned function waits until
// the message is processed.
func (r *rollout) startConsumer() (awaitProcessed func()) {
	kv, source := r.open(1), &oneMessage{}
	handler := func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpPutNext("log/", nil))
		return nil, nil
	}
	ctx, stop := context.WithCancel(r.t.Context())
	stopped := make(chan error, 1)
	go func() { stopped <- kv.Consumer("running", client.WithMaxAttempts(1)).Run(ctx, source, handler) }()
	return func() {
		assert.Eventually(r.t, source.acked.Load, clustertest.ReadyTimeout, 20*time.Millisecond)
		stop()
		require.NoError(r.t, <-stopped)
		require.False(r.t, source.dead.Load())
		require.NoError(r.t, kv.Close(r.t.Context()))
	}
}

// Under a hold, each combination of versions must reject the features and keep no trace of the
// attempt, so that the same calls succeed after the level has risen.
func TestFeaturesOfLevel8FailHarmlesslyUntilTheLevelRises(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const hold = "--hold-feature-level=7"
	old, current := lastRelease(t).Node, clustertest.Build(t)
	r := &rollout{hosts: newHosts(t, 3), running: map[int]*program{}}
	r.restart(1, current, hold)
	r.restart(2, old, hold)
	r.restart(3, old, hold)
	r.lead(2)
	r.awaitEqualStates(7)
	awaitProcessed := r.startConsumer()
	r.expectRejections("old-leader", 2)
	r.expectRejections("old-follower-of-old", 3)
	r.expectRejections("new-follower", 1)

	r.lead(1)
	r.expectRejections("old-follower-of-new", 3)
	r.awaitEqualStates(7)

	r.restart(2, current, hold)
	r.restart(3, current, hold)
	r.lead(1)
	r.expectRejections("held", 1)
	code, _, errs := runMain(nil, "admin", "snapshot", "--data-dir", r.dataDir(2))
	require.Zero(t, code, errs)
	r.restart(2, old, hold) // from a snapshot of this version
	r.restart(3, old, hold) // from the log
	r.lead(1)
	r.awaitEqualStates(7)

	for n := range r.running {
		r.restart(n, current, "--hold-feature-level=0")
	}
	r.lead(1)
	r.awaitEqualStates(fsm.FeatureLevel)
	for _, c := range r.callers {
		t.Run("risen-"+c.name, func(t *testing.T) { c.callInEveryWay(t, expectation{}) })
	}
	awaitProcessed()
}
