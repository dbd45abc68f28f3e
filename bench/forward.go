package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/workload"
)

// killAfter is how long the client of a failover has been running when the leader is killed.
const killAfter = 400 * time.Millisecond

var forwardRows = []batchRow{
	{title: "One write at a time (writes/s)", call: workload.Put, inFlight: 1},
	{title: "256 writes in flight (writes/s)", call: workload.Put, inFlight: 256},
	{title: "Batches, 1,000 in flight (messages/s)", call: workload.Batch, inFlight: 1000},
}

// forwardOptions holds the flags of the forward command.
type forwardOptions struct {
	rounds, kills int
	duration      time.Duration
	dirFlag
}

func parseForward(args []string) (o forwardOptions, err error) {
	fs := flag.NewFlagSet("bench forward", flag.ExitOnError)
	fs.IntVar(&o.rounds, "rounds", 6, "number of rounds")
	fs.IntVar(&o.kills, "kills", 4, "leader kills in each round; 0 skips them")
	fs.DurationVar(&o.duration, "duration", 2*time.Second, "duration of each load")
	o.defineDir(fs)
	_ = fs.Parse(args) // exits on an error
	return o, validateCommon(fs.Args(), o.rounds, o.duration)
}

// run compares a client that reaches only a follower with one that reaches the leader, and
// the latter with the last release.
func (o forwardOptions) run(ctx context.Context, dir string, port int) error {
	trees, err := buildTrees(ctx, dir)
	if err != nil {
		return err
	}
	trials := [3]trial{{tree: trees[0], forwarded: true}, {tree: trees[0]}, {tree: trees[1]}}
	data := filepath.Join(dir, "data")
	table := fmt.Sprintf("| Load | Forwarded | Direct | Ratio | Direct with %s | Direct's ratio to that |\n|---|---|---|---|---|---|\n", trees[1].name)
	for _, r := range forwardRows {
		row, err := o.rotate(r.title, trials, func(t trial) ([]float64, error) {
			var f figures
			t.Job = workload.Job{Call: r.call, InFlight: r.inFlight, Requests: 2, Duration: o.duration}
			err := t.measure(ctx, data, port+1, &f)
			return f.rate, err
		})
		if err != nil {
			return err
		}
		table += row
	}
	if o.kills > 0 {
		row, err := o.rotate("Failover (ms)", trials, func(t trial) ([]float64, error) { return t.failovers(ctx, data, port+1, o.kills) })
		if err != nil {
			return err
		}
		table += row
	}
	_, err = io.WriteString(os.Stdout, table)
	return err
}

// rotate measures each trial in each round, starting with another one, and returns a table row.
func (o forwardOptions) rotate(title string, trials [3]trial, measure func(trial) ([]float64, error)) (string, error) {
	var values [3][]float64
	for round := range o.rounds {
		logf("%s, round %d of %d", title, round+1, o.rounds)
		for turn := range trials {
			i := (round + turn) % len(trials)
			more, err := measure(trials[i])
			if err != nil {
				return "", fmt.Errorf("%s: %w", title, err)
			}
			values[i] = append(values[i], more...)
		}
	}
	forwarded, direct, release := values[0], values[1], values[2]
	return fmt.Sprintf("| %s | %s | %s | %s | %s | %s |\n", title, spreadOf(forwarded), spreadOf(direct),
		ratioOf(forwarded, direct), spreadOf(release), ratioOf(direct, release)), nil
}

// failovers kills the leader of a new cluster several times. For each kill, it returns the latency of
// the slowest write in milliseconds.
func (t trial) failovers(ctx context.Context, dir string, firstPort, kills int) (slowest []float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(kills+1)*stallTimeout)
	defer cancel()
	err = t.withCluster(ctx, dir, firstPort, func(c *cluster) (err error) {
		slowest, err = t.killLeaders(ctx, c, kills)
		return err
	})
	return slowest, err
}

func (t trial) killLeaders(ctx context.Context, c *cluster, kills int) (slowest []float64, err error) {
	t.Job = workload.Job{Call: workload.Failover, Duration: killAfter + gapMargin}
	for range kills {
		if err := c.awaitLevel(ctx, t.level); err != nil {
			return nil, err
		}
		leader, err := c.leader(ctx)
		if err != nil {
			return nil, err
		}
		killed := make(chan error, 1)
		time.AfterFunc(killAfter, func() { killed <- leader.kill() })
		report, _, err := t.drive(ctx, c)
		if err := errors.Join(err, <-killed); err != nil {
			return nil, err
		}
		slowest = append(slowest, milliseconds(report.Slowest))
		if _, err := c.startAgain(ctx, slices.Index(c.nodes, leader)); err != nil {
			return nil, err
		}
	}
	return slowest, nil
}
