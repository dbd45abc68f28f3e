package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// A slow follower runs for a third of each throttlePeriod, like a container with a CPU limit.
const throttlePeriod = 100 * time.Millisecond

// unevenRun is one run of the uneven command, which compares the working tree with the last release.
type unevenRun struct {
	rounds, batches int
	duration        time.Duration
	dirFlag

	data string
	port int
}

// unevenFigures holds one tree's values, by round.
type unevenFigures struct {
	gap, rate, idleGap    []float64
	equal                 figures
	locksLost, leasesLost int
}

func parseUneven(args []string) (u unevenRun, err error) {
	fs := flag.NewFlagSet("bench uneven", flag.ExitOnError)
	fs.IntVar(&u.rounds, "rounds", 6, "number of rounds")
	fs.IntVar(&u.batches, "batches", 4, "batches of 1,000 messages in flight")
	fs.DurationVar(&u.duration, "duration", 6*time.Second, "duration of each load")
	u.defineDir(fs)
	_ = fs.Parse(args) // exits on an error
	if u.batches < 1 {
		return u, fmt.Errorf("-batches is %d, but must be at least 1", u.batches)
	}
	return u, validateCommon(fs.Args(), u.rounds, u.duration)
}

func (u unevenRun) run(ctx context.Context, dir string, port int) error {
	trees, err := buildTrees(ctx, dir)
	if err != nil {
		return err
	}
	u.data, u.port = filepath.Join(dir, "data"), port+1
	job := workload.Job{Call: workload.Batch, InFlight: 1000 * u.batches, Requests: u.batches, Duration: u.duration}
	var f [2]unevenFigures
	for round := range u.rounds {
		for _, i := range []int{round % 2, 1 - round%2} {
			logf("round %d of %d: %s", round+1, u.rounds, trees[i].name)
			t := trial{tree: trees[i], Job: job}
			if err := errors.Join(u.onEqualNodes(ctx, t, &f[i]), u.onSlowFollowers(ctx, t, &f[i])); err != nil {
				return fmt.Errorf("%s: %w", t.name, err)
			}
		}
	}
	printUneven(trees[1].name, f[0], f[1])
	return nil
}

func printUneven(release string, ours, theirs unevenFigures) {
	row := func(title string, a, b []float64) {
		fmt.Printf("| %s | %s | %s | %s |\n", title, spreadOf(a), spreadOf(b), ratioOf(a, b))
	}
	fmt.Printf("| Measurement | Current | %s | Ratio |\n|---|---|---|---|\n", release)
	row("Slow followers: write gap (ms)", ours.gap, theirs.gap)
	fmt.Printf("| Slow followers: locks lost | %d | %d | |\n", ours.locksLost, theirs.locksLost)
	row("Slow followers, no kill: messages/s", ours.rate, theirs.rate)
	fmt.Printf("| Slow followers, no kill: leases lost | %d | %d | |\n", ours.leasesLost, theirs.leasesLost)
	row("Equal nodes: messages/s", ours.equal.rate, theirs.equal.rate)
	row("Equal nodes, idle: write gap (ms)", ours.idleGap, theirs.idleGap)
}

func (u unevenRun) onEqualNodes(ctx context.Context, t trial, f *unevenFigures) error {
	if err := t.measure(ctx, u.data, u.port, &f.equal); err != nil {
		return err
	}
	gaps, err := t.failovers(ctx, u.data, u.port, 3)
	f.idleGap = append(f.idleGap, gaps...)
	return err
}

// onSlowFollowers measures a failover. It then lets the client hold a lease.
func (u unevenRun) onSlowFollowers(ctx context.Context, t trial, f *unevenFigures) error {
	t.Call, t.Duration = workload.BatchFailover, u.duration+time.Second
	failover, err := u.driveThrottled(ctx, t)
	if err != nil {
		return err
	}
	t.Call, t.Duration = workload.BatchLease, u.duration
	lease, err := u.driveThrottled(ctx, t)
	if err != nil {
		return err
	}
	rate := float64(lease.Deliveries) / lease.Elapsed.Seconds()
	logf("  slow followers: %.0f messages/s, and a write gap of %v", rate, failover.Slowest.Round(time.Millisecond))
	f.gap, f.rate = append(f.gap, milliseconds(failover.Slowest)), append(f.rate, rate)
	if failover.Lost {
		f.locksLost++
	}
	if lease.Lost {
		f.leasesLost++
	}
	return nil
}

// driveThrottled runs a job on a new cluster with two slow followers.
func (u unevenRun) driveThrottled(ctx context.Context, t trial) (report workload.Report, err error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout+20*t.Duration)
	defer cancel()
	err = t.withCluster(ctx, u.data, u.port, func(c *cluster) (err error) {
		report, err = u.driveWithFaults(ctx, t, c)
		return err
	})
	return report, err
}

func (u unevenRun) driveWithFaults(ctx context.Context, t trial, c *cluster) (report workload.Report, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var faults sync.WaitGroup
	var killed error
	defer func() {
		cancel()
		faults.Wait()
		err = errors.Join(err, killed)
	}()
	leader, err := c.leader(ctx)
	if err != nil {
		return report, err
	}
	for _, n := range c.nodes {
		faults.Go(func() {
			if n != leader {
				n.throttle(ctx)
			} else if t.Call == workload.BatchFailover && harness.Sleep(ctx, u.duration) == nil {
				killed = n.kill()
			}
		})
	}
	report, _, err = t.drive(ctx, c)
	return report, err
}

// throttle keeps suspending the node until ctx is done. A signal fails only if the node has exited.
func (n *node) throttle(ctx context.Context) {
	for harness.Sleep(ctx, throttlePeriod/3) == nil {
		_ = n.cmd.Process.Signal(syscall.SIGSTOP)
		time.Sleep(2 * throttlePeriod / 3)
		_ = n.cmd.Process.Signal(syscall.SIGCONT)
	}
}
