package main

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const defaultEphemeralTTL = 10 * time.Second

// putEphemeral writes an ephemeral key and keeps it alive until a signal arrives or the key is
// lost. The ttl argument is the TTL of the client registration.
func (a *app) putEphemeral(ctx context.Context, key string, value []byte, ttl time.Duration, prev bool) error {
	if ttl = cmp.Or(ttl, defaultEphemeralTTL); ttl < time.Second {
		return usagef("--ttl is %v, must be at least 1s with --ephemeral", ttl)
	}
	surviveClosedPipes()
	starting := watchdog.New(ctx, a.timeout)
	defer starting.End()
	c, err := a.open(starting, holderName("put --ephemeral"), client.WithTTL(ttl))
	if err != nil {
		return err
	}
	defer a.closeBriefly(c)
	r, err := a.putAndPrint(starting, a.fenced(c.Commands), key, value, prev, client.Ephemeral())
	if e, ok := errors.AsType[*client.Error](err); ok && e.Code == client.Code(kvoncev1.Code_INVALID.String()) {
		e.Message += "; check --ttl"
	}
	if err := cmp.Or(err, a.outputErr()); err != nil {
		return err
	}
	if err := a.holdKey(ctx, c, key, r); err != nil {
		return err
	}
	// Closing the client deletes the key, but only if this client still owns the key.
	closing, cancel := context.WithTimeout(context.Background(), a.timeout)
	defer cancel()
	if err := c.Close(closing); err != nil {
		a.hint("the key may remain for up to %v", ttl)
		return err
	}
	return nil
}

// holdKey returns nil when ctx is done, and an error if the key is lost first.
func (a *app) holdKey(ctx context.Context, c *client.Client, key string, put client.PutResult) error {
	holding, cancel := context.WithCancel(put.Lifetime)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	changed, err := awaitChange(holding, c, key, put.Revision)
	if err != nil && holding.Err() == nil {
		a.hint("a deletion of the key goes unnoticed until it can be watched again: %v", err)
	}
	for err != nil && holding.Err() == nil {
		select {
		case <-time.After(time.Second):
			changed, err = awaitChange(holding, c, key, put.Revision)
		case <-holding.Done():
		}
	}
	switch {
	case put.Lifetime.Err() != nil:
		return context.Cause(put.Lifetime)
	case changed:
		return failure("put", client.CodeEphemeralLost, client.NotApplied, "the key was deleted or overwritten")
	}
	return nil
}

// awaitChange waits until a key no longer has the given modification revision.
func awaitChange(ctx context.Context, c *client.Client, key string, revision uint64) (changed bool, _ error) {
	for batch, err := range c.Watch(ctx, key, client.WatchWithListing()) {
		if err != nil {
			return false, err
		}
		if n := len(batch.Events); (n == 0 && batch.Reset) || (n > 0 && batch.Events[n-1].ModRevision != revision) {
			return true, nil
		}
	}
	return false, nil
}
