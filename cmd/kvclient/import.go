package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/sys/textstream"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These constants limit the keys in flight, which the client sends in batches.
const (
	maxKeysInFlight  = 512
	maxBytesInFlight = 8 << 20
)

var importCommand = &command{
	name: "import", summary: "Create the missing keys of a listing, read as JSON from standard input.",
	details: `The input is the output of 'kvclient list --values -o json'. Keys keep their remaining TTL.
A key that exists is left unchanged, so you can repeat an interrupted import.`,
	examples: "kvclient list orders/ --values -o json --endpoints clone:4101 | kvclient import\n",
	prepare:  noFlags(func(ctx context.Context, a *app, _ []string) error { return a.importKeys(ctx) }),
}

const expectedListing = "expected the output of 'kvclient list --values -o json'"

// importKeys checks the whole input first, so that no part of a bad listing is imported.
func (a *app) importKeys(ctx context.Context) error {
	if isTerminal(a.stdin) {
		return usagef("standard input is a terminal; %s", expectedListing)
	}
	var copied spool
	defer copied.close()
	input, reread := copied.twoPasses(a, a.stdin)
	total, err := kvjson.CheckListing(textstream.Decode(input))
	if failedRead, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("standard input: %w", failedRead)
	} else if ctx.Err() != nil {
		return errInterrupted
	} else if err != nil {
		return usagef("standard input: %w; %s", err, expectedListing)
	}
	var created atomic.Int64
	err = a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		return a.createKeys(ctx, c, textstream.Decode(reread()), total, &created)
	})
	if err != nil {
		a.hint("created at least %d of %d keys; repeat the command to continue", created.Load(), total)
		return err
	}
	existing := int64(total) - created.Load()
	if a.output == "json" {
		return a.json(fields{"created": created.Load(), "existing": existing})
	}
	a.printf("%d created, %d already existed\n", created.Load(), existing)
	return nil
}

// createKeys imports a listing that was checked, and had total keys then.
func (a *app) createKeys(ctx context.Context, c *client.Client, listing io.Reader, total int, created *atomic.Int64) error {
	group, running := errgroup.WithContext(ctx)
	inFlight := semaphore.NewWeighted(maxBytesInFlight)
	read, readErr := kvjson.ReadListing(listing, func(listed *kvoncev1.KeyValue) error {
		kv := client.KeyValue{Key: string(listed.Key), Value: listed.Value, TTL: fromMs(listed.TtlMs)}
		weight := weightOf(kv)
		if err := inFlight.Acquire(running, weight); err != nil {
			return err
		}
		group.Go(func() error {
			defer inFlight.Release(weight)
			return createIfAbsent(ctx, c, kv, created)
		})
		a.watchdog.Renew()
		return running.Err()
	})
	switch err := cmp.Or(group.Wait(), context.Cause(ctx)); {
	case err != nil:
		return err
	case readErr != nil:
		return fmt.Errorf("cannot read standard input a second time: %w", readErr)
	case read != total:
		return fmt.Errorf("standard input changed from %d to %d keys during the import", total, read)
	}
	return nil
}

// weightOf returns a key's share of maxBytesInFlight. Its lower bound enforces maxKeysInFlight.
func weightOf(kv client.KeyValue) int64 {
	size := int64(len(kv.Key) + len(kv.Value))
	return min(max(size, maxBytesInFlight/maxKeysInFlight), maxBytesInFlight)
}

func createIfAbsent(ctx context.Context, c *client.Client, kv client.KeyValue, created *atomic.Int64) error {
	var options []client.PutOption
	if kv.TTL > 0 {
		options = append(options, client.TTL(kv.TTL))
	}
	r, err := c.Txn().If(client.Absent(kv.Key)).Then(client.OpPut(kv.Key, kv.Value, options...)).Commit(ctx)
	if err != nil {
		return fmt.Errorf("key %s: %w", quoted(kv.Key), err)
	}
	if r.Succeeded {
		created.Add(1)
	}
	return nil
}
