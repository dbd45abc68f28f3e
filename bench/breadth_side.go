package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/breadth"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// side is one system's part of a comparison: its cluster, and the driver that calls it.
type side struct {
	*cluster
	through clientInterface
	bin     string
	driver  *breadthDriver
	filled  []string // the prefixes that hold their keys
}

// sample is one system's result in one round, in milliseconds per call. What a row does not measure
// is NaN.
type sample struct{ latency, clientCPU, totalCPU float64 }

func (s *side) valueFile() string { return filepath.Join(s.dir, "value") }

// prepare stores what a row reads, and starts the driver unless it is running.
func (s *side) prepare(ctx context.Context, o operation) (err error) {
	if s.driver == nil {
		if s.driver, err = startBreadthDriver(append(s.through.command(s.bin), s.name)); err != nil {
			return err
		}
	}
	value := o.newValue()
	if err := os.WriteFile(s.valueFile(), value, 0o600); err != nil {
		return err
	}
	if !o.lists() {
		return s.clients[0].put(ctx, o.key(), value)
	}
	if slices.Contains(s.filled, o.key()) {
		return nil
	}
	s.filled = append(s.filled, o.key())
	return s.fillPrefix(ctx, o.key(), int64(o.count), value)
}

func (s *side) stopDriver() {
	if s.driver != nil {
		s.driver.stop()
		s.driver = nil
	}
}

// measure runs one job, and checks that the cluster has applied its writes.
func (s *side) measure(ctx context.Context, o operation, duration time.Duration) (sample, error) {
	ctx, cancel := context.WithTimeout(ctx, duration+stallTimeout)
	defer cancel()
	job, err := s.job(ctx, o, duration)
	if err != nil {
		return sample{}, err
	}
	var used usage
	run := func() (calls int, err error) {
		used, err = s.runJob(ctx, job, o.busy)
		return used.Calls, err
	}
	if o.writesKey() {
		err = expectWrites(ctx, s.clients[0], job.Key, run)
	} else {
		_, err = run()
	}
	if err != nil {
		s.stopDriver() // The next row starts another.
		return sample{}, err
	}
	return used.perCall(o), nil
}

// expectWrites fails unless run puts the key as often as it reports.
func expectWrites(ctx context.Context, s store, key string, run func() (int, error)) error {
	before, err := s.version(ctx, key)
	if err != nil {
		return err
	}
	calls, err := run()
	if err != nil {
		return err
	}
	after, err := s.version(ctx, key)
	if err == nil && after-before != int64(calls) {
		return fmt.Errorf("the driver reported %d writes, but the cluster applied %d", calls, after-before)
	}
	return err
}

func (s *side) job(ctx context.Context, o operation, duration time.Duration) (breadth.Job, error) {
	leader, err := s.leader(ctx)
	if err != nil {
		return breadth.Job{}, err
	}
	node, service := slices.Index(s.nodes, leader), 0
	if o.follower {
		node = (node + 1) % nodes
	}
	if s.through.overHTTP(s.system) {
		service = s.httpService
	}
	job := breadth.Job{
		Call: o.call, Endpoint: s.port(node, service), Follower: o.follower, Key: o.key(), ValueFile: s.valueFile(),
		Count: o.count, InFlight: max(1, o.inFlight), Seconds: duration.Seconds(), MaxCalls: math.MaxInt32,
		PauseSeconds: o.pause.Seconds(),
	}
	if o.maxCalls > 0 {
		job.MaxCalls = o.maxCalls
	}
	return job, nil
}

// usage is a job's report, with the CPU time that the processes used meanwhile.
type usage struct {
	breadth.Report
	driverCPU, nodeCPU time.Duration
}

func (u usage) perCall(o operation) sample {
	clientCPU := milliseconds(u.driverCPU)
	if u.CommandCPUSeconds > 0 {
		clientCPU = 1000 * u.CommandCPUSeconds
	}
	totalCPU := math.NaN()
	if o.ownsNodes() {
		totalCPU = clientCPU + milliseconds(u.nodeCPU)
	}
	calls := float64(u.Calls)
	return sample{latency: 1000 * u.MedianSeconds, clientCPU: clientCPU / calls, totalCPU: totalCPU / calls}
}

func (s *side) runJob(ctx context.Context, job breadth.Job, busy bool) (used usage, err error) {
	if busy {
		stopWriting := s.keepBusy(ctx)
		defer func() { err = errors.Join(err, stopWriting()) }()
	}
	used.nodeCPU, err = cpuTimeDuring(s.nodes, func() (err error) {
		used.driverCPU, err = cpuTimeDuring([]*node{s.driver.process}, func() (err error) {
			used.Report, err = s.driver.run(ctx, job)
			return err
		})
		return err
	})
	return used, err
}

// keepBusy writes other keys at a fixed rate, until the returned function is called.
func (c *cluster) keepBusy(ctx context.Context) (stop func() error) {
	stopped := make(chan struct{})
	writes := harness.Load{InFlight: 16, Duration: stallTimeout, Rate: otherWritesPerSecond, Stop: stopped}
	var writer errgroup.Group
	writer.Go(func() error {
		_, err := writes.Run(ctx, stallTimeout, func(int) harness.Request { return c.put })
		return err
	})
	return func() error {
		close(stopped)
		return writer.Wait()
	}
}

func (c *cluster) idleSecond(ctx context.Context) (sample, error) {
	used, err := cpuTimeDuring(c.nodes, func() error { return harness.Sleep(ctx, time.Second) })
	return sample{latency: math.NaN(), clientCPU: math.NaN(), totalCPU: milliseconds(used)}, err
}

// cpuTimeDuring returns the CPU time that some processes use while f runs.
func cpuTimeDuring(processes []*node, f func() error) (time.Duration, error) {
	before, err := totalCPUTime(processes)
	if err != nil {
		return 0, err
	}
	if err := f(); err != nil {
		return 0, err
	}
	after, err := totalCPUTime(processes)
	return after - before, err
}

func totalCPUTime(processes []*node) (total time.Duration, err error) {
	for _, p := range processes {
		used, err := p.cpuTime()
		if err != nil {
			return 0, fmt.Errorf("reading the CPU time of %s: %w", p.cmd.Path, err)
		}
		total += used
	}
	return total, nil
}
