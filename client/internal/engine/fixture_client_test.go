package engine_test

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/fixture"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const tunnel = "127.0.0.1:9000"

// crash stops the client as kill -9 would: it does not notify the cluster or flush the journal.
func crash(t testing.TB, c *Client) {
	t.Helper()
	require.NoError(t, testclient.DriverOf(c).Crash())
}

const testTimeout = fixture.Timeout

var (
	payment           = fixture.Payment()
	within            = fixture.Within
	testCtx           = fixture.Context
	errOf             = fixture.ErrOf
	requireNotApplied = fixture.RequireNotApplied
	requireUnknown    = fixture.RequireUnknown[*UnknownError]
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

func incrementOf(key string, delta int64) *kvoncev1.Command {
	increment := &kvoncev1.Increment{Key: []byte(key), Delta: delta}
	return &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: increment}}
}
