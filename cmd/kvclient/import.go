package main

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
)

// importConcurrency is the number of keys in flight, which the client sends in batches.
const importConcurrency = 32

var importCommand = &command{
	name: "import", summary: "Create the missing keys of a listing, read as JSON from standard input.",
	details: `The input is the output of 'kvclient list --values -o json'. Keys keep their remaining TTL.
A key that exists is left unchanged, so you can repeat an interrupted import.`,
	examples: "kvclient list orders/ --values -o json --endpoints clone:4101 | kvclient import\n",
	prepare:  noFlags(func(ctx context.Context, a *app, _ []string) error { return a.importKeys(ctx) }),
}

// readListing reads and checks the whole input, so that no part of a bad listing is imported.
func (a *app) readListing() ([]client.KeyValue, error) {
	const expected = "expected the output of 'kvclient list --values -o json'"
	if isTerminal(a.stdin) {
		return nil, usagef("standard input is a terminal; %s", expected)
	}
	text, err := io.ReadAll(a.stdin)
	if err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}
	listed, err := kvjson.ReadListing([]byte(decodeText(text)))
	if err != nil {
		return nil, usagef("standard input: %w; %s", err, expected)
	}
	keys := make([]client.KeyValue, len(listed))
	for i, kv := range listed {
		keys[i] = client.KeyValue{Key: string(kv.Key), Value: kv.Value, TTL: time.Duration(kv.TtlMs) * time.Millisecond}
	}
	return keys, nil
}

func (a *app) importKeys(ctx context.Context) error {
	keys, err := a.readListing()
	if err != nil {
		return err
	}
	var created atomic.Int64
	err = a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		group, running := errgroup.WithContext(ctx)
		group.SetLimit(importConcurrency)
		for i := 0; i < len(keys) && running.Err() == nil; i++ {
			group.Go(func() error { return createIfAbsent(ctx, c, keys[i], &created) })
			a.watchdog.Renew()
		}
		if err := group.Wait(); err != nil {
			return err
		}
		return context.Cause(ctx)
	})
	if err != nil {
		a.hint("created at least %d of %d keys; repeat the command to continue", created.Load(), len(keys))
		return err
	}
	existing := int64(len(keys)) - created.Load()
	if a.output == "json" {
		return a.json(fields{"created": created.Load(), "existing": existing})
	}
	a.printf("%d created, %d already existed\n", created.Load(), existing)
	return nil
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
