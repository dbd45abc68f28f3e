package client

import (
	"context"
	"testing"

	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/fixture"
)

const testTimeout = fixture.Timeout

var (
	payment           = fixture.Payment()
	within            = fixture.Within
	testCtx           = fixture.Context
	errOf             = fixture.ErrOf
	requireNotApplied = fixture.RequireNotApplied
	requireUnknown    = fixture.RequireUnknown[*UnknownError]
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
