package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/client"
)

const (
	redeliveryWorkers = 16
	redeliveryBatch   = 1000
	// bystanderLockTTL is the shortest TTL that the default settings allow.
	bystanderLockTTL = 5 * time.Second
	bystanderPause   = 10 * time.Millisecond
)

// redeliveries holds one version's results, by round.
type redeliveries struct {
	rate, slowestWrite series // in messages/s and ms
	lostLocks          int
}

// compareRedelivery measures how a replay of old messages affects another client.
func (b *benchmark) compareRedelivery(ctx context.Context, current, release version) error {
	var results [2]redeliveries
	for i, v := range []version{current, release} {
		if err := b.measureRedelivery(ctx, v, &results[i]); err != nil {
			return fmt.Errorf("redelivery, %s: %w", v.name, err)
		}
	}
	ours, theirs := results[0], results[1]
	b.report.compare("Redelivery (messages/s)", ours.rate, release.name, theirs.rate)
	b.report.compare("Another client's slowest write (ms); the target ratio is at most 0.33",
		ours.slowestWrite, release.name, theirs.slowestWrite)
	b.report.addRow("Rounds in which that client lost its lock; the target is 0", fmt.Sprint(ours.lostLocks),
		fmt.Sprintf("%s: %d", release.name, theirs.lostLocks), "")
	return nil
}

func (b *benchmark) measureRedelivery(ctx context.Context, v version, r *redeliveries) (err error) {
	c, _, err := b.startVersionLoaded(ctx, v, b.records)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	for round := range b.rounds {
		log.Printf("redelivery, round %d of %d: %s", round+1, b.rounds, v.name)
		if err := c.redeliverBesideBystander(ctx, b.duration, r); err != nil {
			return fmt.Errorf("%w%s", err, c.logTails())
		}
	}
	return nil
}

// redeliverBesideBystander runs one round, in which a second client holds a lock and writes.
func (c *loadedCluster) redeliverBesideBystander(ctx context.Context, d time.Duration, r *redeliveries) error {
	bystander, err := client.Open(ctx, client.WithEndpoints(c.Endpoints()...), client.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return err
	}
	defer func() { _ = bystander.Close(ctx) }() // this releases the lock, which otherwise expires
	// The cluster was restored from a backup, so the first lock is granted only after a minute.
	lock, err := bystander.Lock(ctx, "bystander", client.LockTTL(bystanderLockTTL))
	if err != nil {
		return err
	}
	group, running := errgroup.WithContext(ctx)
	finished := make(chan struct{})
	group.Go(func() error {
		slowest, err := slowestWrite(running, bystander, finished)
		r.slowestWrite = append(r.slowestWrite, 1000*slowest.Seconds())
		return err
	})
	group.Go(func() error {
		defer close(finished)
		done, err := harness.Load{InFlight: redeliveryWorkers, Duration: d}.
			Run(running, stallTimeout, func(int) harness.Request { return c.redeliverBatch })
		r.rate = append(r.rate, redeliveryBatch*done.Rate())
		return err
	})
	if err = group.Wait(); lock.Context().Err() != nil {
		r.lostLocks++
	}
	return err
}

// slowestWrite sends one write at a time until the channel is closed.
func slowestWrite(ctx context.Context, k *client.Client, finished <-chan struct{}) (slowest time.Duration, _ error) {
	for {
		began := time.Now()
		if _, err := k.Increment(ctx, "bystander-writes", 1); err != nil {
			return 0, err
		}
		slowest = max(slowest, time.Since(began))
		select {
		case <-time.After(bystanderPause):
		case <-finished:
			return slowest, nil
		}
	}
}

// redeliverBatch sends random stored messages of one consumer, which must all be duplicates.
func (c *loadedCluster) redeliverBatch(ctx context.Context, i int64) error {
	first := message(i % consumers)
	items := make([]client.BatchItem, redeliveryBatch)
	for n := range items {
		m := first + consumers*rand.N(message(c.records/consumers))
		items[n] = client.BatchItem{Message: client.Message{Key: m.key(), Fingerprint: m.fingerprint()},
			Txn: c.client.Txn().Then(client.OpIncrement(m.accountKey(), amount)), Result: m.result()}
	}
	results := c.client.Consumer(first.consumer()).ProcessBatch(ctx, items)
	if n := slices.IndexFunc(results, func(r client.BatchResult) bool { return !r.Receipt.Duplicate }); n >= 0 {
		return errors.Join(fmt.Errorf("message %s was not reported as a duplicate", items[n].Message.Key), results[n].Err)
	}
	return nil
}
