package main

import (
	"context"
	"errors"
	"log"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	writeKeys       = 10_000
	writeValueBytes = 100
	// maxWriteTurn limits how long one cluster receives writes before the benchmark switches to the
	// other. Turns are short because the machine's speed drifts more over a whole round than the
	// two clusters differ.
	maxWriteTurn = time.Second
)

// measureWrites compares plain writes on two empty clusters: one built from the working tree and
// one from the base commit.
func (b *benchmark) measureWrites(ctx context.Context) error {
	baseBinary, err := b.buildNode(ctx, b.base)
	if err != nil {
		return err
	}
	var current, base series
	for round := range b.rounds {
		log.Printf("writes: round %d of %d", round+1, b.rounds)
		totals, err := b.writeRound(ctx, b.kvnode, baseBinary)
		if err != nil {
			return err
		}
		log.Printf("%.0f writes/s; %s: %.0f writes/s", totals[0].Rate(), b.base, totals[1].Rate())
		current, base = append(current, totals[0].Rate()), append(base, totals[1].Rate())
	}
	b.report.compare("Plain writes (writes/s)", current, b.base, base)
	return nil
}

// writeRound starts a cluster of each binary and returns the outcomes in the same order.
func (b *benchmark) writeRound(ctx context.Context, binaries ...string) (totals []harness.Outcome, err error) {
	var clusters []*cluster
	defer func() {
		for _, c := range clusters {
			err = errors.Join(err, c.close())
		}
	}()
	for _, binary := range binaries {
		c, err := b.startEmpty(ctx, binary)
		if err != nil {
			return nil, err
		}
		clusters = append(clusters, c)
		if _, err := b.warmUp().run(ctx, c.put); err != nil {
			return nil, err
		}
	}
	return b.writeInTurns(ctx, clusters)
}

func (b *benchmark) writeInTurns(ctx context.Context, clusters []*cluster) ([]harness.Outcome, error) {
	totals := make([]harness.Outcome, len(clusters))
	turn := load{duration: min(b.duration, maxWriteTurn)}
	for range b.duration / turn.duration {
		for i, c := range clusters {
			done, err := turn.run(ctx, c.put)
			if err != nil {
				return nil, err
			}
			totals[i] = totals[i].Plus(done)
		}
	}
	return totals, nil
}

func (c *cluster) put(ctx context.Context, i int64) error {
	_, err := c.client.Put(ctx, "key-"+strconv.FormatInt(i%writeKeys, 10), make([]byte, writeValueBytes))
	return err
}
