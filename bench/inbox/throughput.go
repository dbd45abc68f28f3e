package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// maxWarmUp bounds the unmeasured load that opens connections and fills caches before each run.
const maxWarmUp = 2 * time.Second

// runs holds the results of one system, with one value per round.
type runs struct {
	rate    series // messages/s
	expired series // records expired per new message
}

func (r *runs) add(done harness.Outcome, expired int64) {
	r.rate = append(r.rate, done.Rate())
	r.expired = append(r.expired, float64(expired)/float64(done.Requests))
	log.Printf("%.0f messages/s: %d new, %d expired", done.Rate(), done.Requests, expired)
}

// contender is a system whose throughput is measured.
type contender struct {
	name    string
	measure func(context.Context) (done harness.Outcome, expired int64, err error)
	runs
}

func (b *benchmark) warmUp() load { return load{duration: min(b.duration/4, maxWarmUp)} }

func (b *benchmark) measureThroughput(ctx context.Context, c *loadedCluster) (err error) {
	binary, err := b.buildNode(ctx, b.release)
	if err != nil {
		return err
	}
	loaded := &contender{name: "loaded cluster", measure: func(ctx context.Context) (harness.Outcome, int64, error) {
		return b.runLoaded(ctx, c)
	}}
	empty := &contender{name: b.release + ", empty", measure: func(ctx context.Context) (harness.Outcome, int64, error) {
		done, err := b.runEmpty(ctx, binary)
		return done, 0, err
	}}
	if b.postgres {
		err = b.alternateWithPostgres(ctx, loaded, empty)
	} else {
		err = b.alternate(ctx, loaded, empty)
	}
	if err != nil {
		return err
	}
	b.report.compare(throughputRow, loaded.rate, empty.name, empty.rate)
	b.report.add("Records expired per new message", loaded.expired)
	return nil
}

const throughputRow = "Process with expiry (messages/s)"

func (b *benchmark) alternateWithPostgres(ctx context.Context, loaded, empty *contender) (err error) {
	db, err := startPostgres(ctx, b.dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.close()) }()
	table, err := loadInboxTable(ctx, db, newDataset(b.records))
	if err != nil {
		return err
	}
	if err := b.reportTableSize(ctx, table, "after loading"); err != nil {
		return err
	}
	postgres := &contender{name: "PostgreSQL", measure: func(ctx context.Context) (harness.Outcome, int64, error) {
		return b.runPostgres(ctx, table)
	}}
	if err := b.alternate(ctx, loaded, empty, postgres); err != nil {
		return err
	}
	if err := b.reportTableSize(ctx, table, "after the runs"); err != nil {
		return err
	}
	b.report.add("PostgreSQL, rows deleted per new message", postgres.expired)
	b.report.compare(throughputRow, loaded.rate, postgres.name, postgres.rate)
	return nil
}

func (b *benchmark) reportTableSize(ctx context.Context, t *inboxTable, when string) error {
	size, err := t.bytesPerRow(ctx)
	if err == nil {
		b.report.add("PostgreSQL, table and indexes "+when+" (bytes/record)", single(size))
	}
	return err
}

// alternate runs the contenders in turn, so that changes in the machine's speed affect all of them.
func (b *benchmark) alternate(ctx context.Context, contenders ...*contender) error {
	for round := range b.rounds {
		for _, c := range contenders {
			log.Printf("throughput: round %d of %d: %s", round+1, b.rounds, c.name)
			done, expired, err := c.measure(ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			c.add(done, expired)
		}
	}
	return nil
}

func (b *benchmark) runLoaded(ctx context.Context, c *loadedCluster) (done harness.Outcome, expired int64, err error) {
	if _, err := c.processNew(ctx, b.warmUp()); err != nil {
		return done, 0, err
	}
	before, err := c.stored(ctx)
	if err != nil {
		return done, 0, err
	}
	if done, err = c.processNew(ctx, load{duration: b.duration}); err != nil {
		return done, 0, err
	}
	after, err := c.stored(ctx)
	if err != nil {
		return done, 0, err
	}
	return done, before + done.Requests - after, c.awaitIdle(ctx)
}

// runEmpty runs one round on a new cluster, because a cluster that has already served a round is no
// longer empty.
func (b *benchmark) runEmpty(ctx context.Context, binary string) (done harness.Outcome, err error) {
	c, err := b.startEmpty(ctx, binary)
	if err != nil {
		return done, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	var sent atomic.Int64
	request := func(ctx context.Context, _ int64) error {
		_, err := message(sent.Add(1)).process(ctx, c.client)
		return err
	}
	if _, err := b.warmUp().run(ctx, request); err != nil {
		return done, err
	}
	return load{duration: b.duration}.run(ctx, request)
}

func (b *benchmark) runPostgres(ctx context.Context, t *inboxTable) (done harness.Outcome, expired int64, err error) {
	if _, err := t.run(ctx, b.warmUp(), t); err != nil {
		return done, 0, err
	}
	before := t.deleted
	if done, err = t.run(ctx, load{duration: b.duration}, t); err != nil {
		return done, 0, err
	}
	// Force a checkpoint now. Otherwise the server would write its dirty pages during the next
	// contender's turn.
	_, err = t.db.admin.Exec(ctx, "checkpoint")
	return done, t.deleted - before, err
}
