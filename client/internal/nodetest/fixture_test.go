package nodetest

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

const tunnel = "127.0.0.1:9000"

// crash stops an idle client as kill -9 would: it does not notify the cluster or flush the journal.
func crash(t testing.TB, c *Client) {
	t.Helper()
	synctest.Wait()
	driver := testclient.DriverOf(c)
	unflushed, err := os.ReadFile(driver.Config().Journal)
	require.NoError(t, err)
	driver.Stop()
	require.NoError(t, os.WriteFile(driver.Config().Journal, unflushed, 0o600))
}

// incr increments the key "n" under the given label.
func incr(ctx context.Context, c *Client, label string) (int64, error) {
	r, err := c.Labeled(label).Increment(ctx, "n", 1)
	return r.Value, err
}

// connectedNode returns the ID of the node that has the client's session.
func connectedNode(c *Client) string {
	_, node := testclient.DriverOf(c).Connection()
	return node
}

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

func journalPath(t testing.TB) string { return filepath.Join(t.TempDir(), "journal") }
