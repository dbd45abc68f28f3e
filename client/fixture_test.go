package client

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client/internal/fake"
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

// fakeCluster adds the method that package fake cannot have, because it does not import the client.
type fakeCluster struct{ *fake.Cluster }

func newFakeCluster(t testing.TB, nodes int) *fakeCluster {
	return &fakeCluster{fake.NewCluster(t, nodes)}
}

// open opens a client that is closed when the test ends.
func (f *fakeCluster) open(options ...Option) *Client {
	f.T.Helper()
	options = append([]Option{
		WithEndpoints(f.Endpoints()...),
		WithDialOptions(grpc.WithContextDialer(f.Dial)),
		WithLogger(slog.New(slog.DiscardHandler)),
	}, options...)
	c, err := Open(f.T.Context(), options...)
	require.NoError(f.T, err)
	f.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = c.Close(ctx) // some tests have already closed the client
	})
	return c
}

var payment = Message{Key: "order-9527/payment", Body: []byte("USD 100"), CorrelationID: "9527"}

func errOf[R any](_ R, err error) error { return err }

func requireNotApplied(t *testing.T, want, err error) {
	t.Helper()
	require.ErrorIs(t, err, want)
	require.Equal(t, NotApplied, OutcomeOf(err))
}

func err1[R any](_ R, err error) error { return err }

func put(ctx context.Context, c *Client, key string) error {
	return errOf(c.Put(ctx, key, []byte("v")))
}

// requireUnknown runs a write that never gets a response from the script, and returns the
// *UnknownError once the write times out. On a busy machine, the write can time out before it is
// sent. In that case, requireUnknown retries with a longer timeout.
func requireUnknown(t testing.TB, write func(context.Context) error) *UnknownError {
	t.Helper()
	d := 30 * time.Millisecond
	err := write(within(t, d))
	for OutcomeOf(err) == NotApplied && d < 5*time.Second {
		d *= 2
		err = write(within(t, d))
	}
	require.ErrorIs(t, err, context.DeadlineExceeded)
	var u *UnknownError
	require.ErrorAs(t, err, &u)
	require.Equal(t, Unknown, OutcomeOf(err))
	return u
}
