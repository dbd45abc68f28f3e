package client

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/internal/testkit/parallel"
)

// testTimeout is a generous limit for events that must eventually happen, even on a busy machine.
// Tests that check timing use a synctest bubble, where time advances only while all goroutines are
// blocked.
const testTimeout = 30 * time.Second

// within returns a context that times out after d.
func within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func testCtx(t testing.TB) context.Context { return within(t, testTimeout) }

func TestPutGetDelete(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open(WithName("shop"))
	ctx := testCtx(t)

	p, err := c.Put(ctx, "k", []byte("v"))
	require.NoError(t, err)
	require.Equal(t, "n1", p.Node)
	require.NotZero(t, p.Index)
	require.EqualValues(t, 1, p.Revision)

	g, err := c.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, "v", string(g.Value))
	require.True(t, g.AgeKnown)

	d, err := c.Delete(ctx, "k")
	require.NoError(t, err)
	require.EqualValues(t, 1, d.Deleted)
	_, err = c.Get(ctx, "k")
	require.ErrorIs(t, err, ErrNotFound)
	require.ErrorContains(t, err, "key not found")
	require.NoError(t, c.Close(ctx))
}

// fakeCluster adds the method that package fake cannot have, because it does not import the client.
type fakeCluster struct{ *Cluster }

func newFakeCluster(t testing.TB, nodes int) *fakeCluster { return &fakeCluster{NewCluster(t, nodes)} }

// open opens a client that is closed when the test ends.
func (f *fakeCluster) open(options ...Option) *Client {
	f.t.Helper()
	options = append([]Option{
		WithEndpoints(f.endpoints()...),
		WithDialOptions(grpc.WithContextDialer(f.dial)),
		WithLogger(slog.New(slog.DiscardHandler)),
	}, options...)
	c, err := Open(f.t.Context(), options...)
	require.NoError(f.t, err)
	f.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = c.Close(ctx) // some tests have already closed the client
	})
	return c
}

func TestMain(m *testing.M) {
	parallel.SetDefault(10)
	goleak.VerifyTestMain(m)
}
