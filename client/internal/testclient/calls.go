package testclient

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// PutFromEach opens clients, and returns them once each has written. They all start together.
func PutFromEach(t *testing.T, count int, open func() *client.Client) (clients []*client.Client) {
	var writers sync.WaitGroup
	for range count {
		c := open()
		clients = append(clients, c)
		writers.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := c.Put(ctx, "k", nil)
			assert.NoError(t, err)
		})
	}
	writers.Wait()
	return clients
}

// RequireLabelUsed checks the error of a write whose label belongs to another command.
func RequireLabelUsed(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, client.ErrLabelUsed)
	require.Equal(t, client.Unknown, client.OutcomeOf(err))
	require.ErrorContains(t, err, "Recall")
	var waitable *client.UnknownError
	require.NotErrorAs(t, err, &waitable, "Wait would return the result of the other command")
}

// ConsistentPagesOf reads a listing in the background, and describes each page or error.
func ConsistentPagesOf(t *testing.T, c *client.Client, options ...client.ReadOption) <-chan []string {
	done := make(chan []string, 1)
	go func() {
		var pages []string
		for page, err := range c.Pages(t.Context(), "a", "z", append(options, client.Consistent())...) {
			text := fmt.Sprint(page.Node, " ", page.Revision, " ", page.More)
			for _, kv := range page.KeyValues {
				text += fmt.Sprintf(" %s=%s", kv.Key, kv.Value)
			}
			if err != nil {
				text = err.Error()
			}
			pages = append(pages, text)
		}
		done <- pages
	}()
	return done
}

// RecallUsed recalls a label that must not be reported as unused.
func RecallUsed(ctx context.Context, t *testing.T, c *client.Client, label string) (client.Result, error) {
	t.Helper()
	r, found, err := c.Recall(ctx, label)
	require.True(t, found, "%v", err)
	return r, err
}

// RequireUnused checks that Recall finds no write with the label.
func RequireUnused(t *testing.T, c *client.Client, label string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	_, found, err := c.Recall(ctx, label)
	require.NoError(t, err)
	require.False(t, found)
}

// RequireRecallUnknown checks that Recall fails with the given cause and an unknown outcome.
func RequireRecallUnknown(ctx context.Context, t *testing.T, c *client.Client, label string, cause error) {
	t.Helper()
	_, err := RecallUsed(ctx, t, c, label)
	require.ErrorIs(t, err, cause)
	require.Equal(t, client.Unknown, client.OutcomeOf(err))
}

// Increment increments the key "n" under the given label.
func Increment(ctx context.Context, c *client.Client, label string) (int64, error) {
	r, err := c.Labeled(label).Increment(ctx, "n", 1)
	return r.Value, err
}

// ConnectedNode returns the ID of the node that has the client's session.
func ConnectedNode(c *client.Client) string {
	_, node := DriverOf(c).Connection()
	return node
}
