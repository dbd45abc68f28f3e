package nodetest

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/fixture"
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

var (
	payment           = fixture.Payment()
	within            = fixture.Within
	testCtx           = fixture.Context
	errOf             = fixture.ErrOf
	requireNotApplied = fixture.RequireNotApplied
	incr              = testclient.Increment
	connectedNode     = testclient.ConnectedNode
)

// fakeCluster adds the method that package fake cannot have, because it does not import the client.
type fakeCluster struct{ *fake.Cluster }

func newFakeCluster(t testing.TB, nodes int) *fakeCluster {
	return &fakeCluster{fake.NewCluster(t, nodes)}
}

// open opens a client that is closed when the test ends.
func (f *fakeCluster) open(options ...Option) *Client { return fixture.Open(f.Cluster, Open, options) }

func put(ctx context.Context, c *Client, key string) error {
	return errOf(c.Put(ctx, key, []byte("v")))
}

func journalPath(t testing.TB) string { return filepath.Join(t.TempDir(), "journal") }
