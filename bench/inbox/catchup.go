package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// frequentSnapshots makes the leader compact its log every 10 s. With the default settings, a
// moderate load might not trigger a snapshot during the outage, and the follower would only replay
// the log.
const frequentSnapshots = "--snapshot-entries=1024"

// installMessage is what the Raft library logs on a follower that has installed a snapshot.
const installMessage = "Installed remote snapshot"

// catchUps holds the results for one cluster, with one value per round.
type catchUps struct {
	seconds, loadRate, installs series
}

// measureCatchUp compares follower catch-up on the loaded cluster and on a cluster with 10% as many
// records.
func (b *benchmark) measureCatchUp(ctx context.Context, c *loadedCluster) error {
	full, err := b.catchUpRounds(ctx, c)
	if err != nil {
		return err
	}
	// Stop the large cluster, because its background scrubs would slow down the smaller one.
	if err := c.stop(ctx); err != nil {
		return err
	}
	tenth, err := b.catchUpInNewCluster(ctx, b.records/10)
	if err != nil {
		return err
	}
	reference := fmt.Sprintf("%d records", b.records/10)
	b.report.compare(fmt.Sprintf("Catch-up after an outage of %v (s)", b.outage), full.seconds, reference, tenth.seconds)
	b.report.compare("Catch-up, load (messages/s)", full.loadRate, reference, tenth.loadRate)
	b.report.addRow("Catch-up, snapshots installed", full.installs.String(), reference+": "+tenth.installs.String(), "")
	return nil
}

func (b *benchmark) catchUpInNewCluster(ctx context.Context, records int64) (catchUps, error) {
	c, _, err := b.startLoaded(ctx, records)
	if err != nil {
		return catchUps{}, err
	}
	results, err := b.catchUpRounds(ctx, c)
	if err != nil {
		err = fmt.Errorf("with %d records: %w%s", records, err, c.logTails())
	}
	return results, errors.Join(err, c.close())
}

func (b *benchmark) catchUpRounds(ctx context.Context, c *loadedCluster) (results catchUps, err error) {
	if err := c.restartWith(ctx, frequentSnapshots); err != nil {
		return results, err
	}
	for round := range b.rounds {
		log.Printf("catchup: round %d of %d with %d records", round+1, b.rounds, c.records)
		if err := c.awaitIdle(ctx); err != nil {
			return results, err
		}
		if err := b.catchUpRound(ctx, c, &results); err != nil {
			return results, err
		}
	}
	return results, nil
}

func (b *benchmark) catchUpRound(ctx context.Context, c *loadedCluster, results *catchUps) error {
	n, err := c.follower(ctx)
	if err != nil {
		return err
	}
	before, err := countInstalls(n)
	if err != nil {
		return err
	}
	elapsed, done, err := b.outageUnderLoad(ctx, c, n)
	if err != nil {
		return err
	}
	after, err := countInstalls(n)
	if err != nil {
		return err
	}
	log.Printf("node %s caught up in %.2f s; snapshots installed: %d", n.ID(), elapsed.Seconds(), after-before)
	results.seconds = append(results.seconds, elapsed.Seconds())
	results.loadRate = append(results.loadRate, done.Rate())
	results.installs = append(results.installs, float64(after-before))
	return c.verify(ctx, n)
}

// outageUnderLoad stops a node for the duration of the outage. The load keeps running until the
// node has caught up again.
func (b *benchmark) outageUnderLoad(ctx context.Context, c *loadedCluster, n *localcluster.Node) (
	catchUp time.Duration, done harness.Outcome, err error,
) {
	if _, err := n.Stop(ctx); err != nil {
		return 0, done, err
	}
	group, ctx := errgroup.WithContext(ctx)
	stop := make(chan struct{})
	group.Go(func() (err error) {
		done, err = c.processNew(ctx, load{duration: b.outage + stallTimeout, rate: b.rate, stop: stop})
		return err
	})
	group.Go(func() (err error) {
		defer close(stop)
		if err = harness.Sleep(ctx, b.outage); err == nil {
			catchUp, err = c.startAndCatchUp(ctx, n)
		}
		return err
	})
	err = group.Wait()
	return catchUp, done, err
}

func countInstalls(n *localcluster.Node) (int, error) {
	text, err := os.ReadFile(n.LogPath())
	return strings.Count(string(text), installMessage), err
}
