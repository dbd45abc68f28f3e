package testclient

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// WatchOutput receives the batches that a watch yields. The watch loop blocks until the test has
// taken each batch.
type WatchOutput struct {
	t       *testing.T
	Batches chan client.WatchBatch
	failure chan error
}

// WatchInBackground watches the key "k".
func WatchInBackground(ctx context.Context, t *testing.T, c *client.Client, options ...client.WatchOption) *WatchOutput {
	out := &WatchOutput{t, make(chan client.WatchBatch), make(chan error, 1)}
	go func() {
		for b, err := range c.Watch(ctx, "k", options...) {
			if err != nil {
				out.failure <- err
				continue
			}
			select {
			case out.Batches <- b:
			case <-t.Context().Done():
				return
			}
		}
	}()
	return out
}

// Yields checks that the next batch matches want, which lists the batch's revision, flags and keys.
func (o *WatchOutput) Yields(want string) client.WatchBatch {
	o.t.Helper()
	select {
	case b := <-o.Batches:
		words := []string{fmt.Sprint(b.Revision)}
		for i, set := range []bool{b.Reset, b.Listing, b.More} {
			if set {
				words = append(words, []string{"reset", "listing", "more"}[i])
			}
		}
		for _, e := range b.Events {
			words = append(words, e.Key)
		}
		require.Equal(o.t, want, strings.Join(words, " "))
		return b
	case err := <-o.failure:
		o.t.Fatalf("want %q, got %v", want, err)
	case <-time.After(time.Minute):
		o.t.Fatalf("want %q, got nothing", want)
	}
	return client.WatchBatch{}
}

// Fails checks that the watch ends with the given error, and returns that error.
func (o *WatchOutput) Fails(want error) error {
	o.t.Helper()
	select {
	case b := <-o.Batches:
		o.t.Fatalf("want %v, got %v", want, b)
	case err := <-o.failure:
		require.ErrorIs(o.t, err, want)
		require.Equal(o.t, client.NotApplied, client.OutcomeOf(err))
		return err
	case <-time.After(time.Minute):
		o.t.Fatalf("want %v, got nothing", want)
	}
	return nil
}
