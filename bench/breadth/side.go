package breadth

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

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// side is one system's part of a comparison: its cluster, and the driver that calls it.
type side struct {
	*cluster.Cluster
	through clientInterface
	bin     string
	driver  *driver
	filled  []string // the prefixes that hold their keys
}

// sample is one system's result in one round, in milliseconds per call. What a row does not measure
// is NaN.
type sample struct{ latency, clientCPU, totalCPU float64 }

func (s *side) valueFile() string { return filepath.Join(s.Dir, "value") }

// prepare stores what a row reads, and starts the driver unless it is running.
func (s *side) prepare(ctx context.Context, o operation) (err error) {
	if s.driver == nil {
		if s.driver, err = startDriver(append(s.through.command(s.bin), s.Name)); err != nil {
			return err
		}
	}
	value := o.newValue()
	if err := os.WriteFile(s.valueFile(), value, 0o600); err != nil {
		return err
	}
	if !o.lists() {
		return s.Clients[0].Put(ctx, o.key(), value)
	}
	if slices.Contains(s.filled, o.key()) {
		return nil
	}
	s.filled = append(s.filled, o.key())
	return s.FillPrefix(ctx, o.key(), int64(o.count), value)
}

func (s *side) stopDriver() {
	if s.driver != nil {
		s.driver.stop()
		s.driver = nil
	}
}

// measure runs one job, and checks that the cluster has applied its writes.
func (s *side) measure(ctx context.Context, o operation, duration time.Duration) (sample, error) {
	ctx, cancel := context.WithTimeout(ctx, duration+harness.StallTimeout)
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
		err = expectWrites(ctx, s.Clients[0], job.Key, run)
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
func expectWrites(ctx context.Context, s cluster.Store, key string, run func() (int, error)) error {
	before, err := s.Version(ctx, key)
	if err != nil {
		return err
	}
	calls, err := run()
	if err != nil {
		return err
	}
	after, err := s.Version(ctx, key)
	if err == nil && after-before != int64(calls) {
		return fmt.Errorf("the driver reported %d writes, but the cluster applied %d", calls, after-before)
	}
	return err
}

func (s *side) job(ctx context.Context, o operation, duration time.Duration) (protocol.Job, error) {
	node, _, err := s.Leader(ctx)
	if err != nil {
		return protocol.Job{}, err
	}
	service := cluster.ClientService
	if o.follower {
		node = (node + 1) % cluster.Replicas
	}
	if s.through.overHTTP(s.System) {
		service = s.HTTPService
	}
	job := protocol.Job{
		Call: o.call, Endpoint: s.Address(node, service), Follower: o.follower, Key: o.key(), ValueFile: s.valueFile(),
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
	protocol.Report
	driverCPU, nodeCPU time.Duration
}

func (u usage) perCall(o operation) sample {
	clientCPU := harness.Milliseconds(u.driverCPU)
	if u.CommandCPUSeconds > 0 {
		clientCPU = 1000 * u.CommandCPUSeconds
	}
	totalCPU := math.NaN()
	if o.ownsNodes() {
		totalCPU = clientCPU + harness.Milliseconds(u.nodeCPU)
	}
	calls := float64(u.Calls)
	return sample{latency: 1000 * u.MedianSeconds, clientCPU: clientCPU / calls, totalCPU: totalCPU / calls}
}

func (s *side) runJob(ctx context.Context, job protocol.Job, busy bool) (used usage, err error) {
	if busy {
		stopWriting := s.keepBusy(ctx)
		defer func() { err = errors.Join(err, stopWriting()) }()
	}
	used.nodeCPU, err = cpuTimeDuring(s.Nodes, func() (err error) {
		used.driverCPU, err = cpuTimeDuring([]*cluster.Process{s.driver.process}, func() (err error) {
			used.Report, err = s.driver.run(ctx, job)
			return err
		})
		return err
	})
	return used, err
}

// keepBusy writes other keys at a fixed rate, until the returned function is called.
func (s *side) keepBusy(ctx context.Context) (stop func() error) {
	stopped := make(chan struct{})
	writes := harness.Load{InFlight: 16, Duration: harness.StallTimeout, Rate: otherWritesPerSecond, Stop: stopped}
	var writer errgroup.Group
	writer.Go(func() error {
		_, err := writes.Run(ctx, harness.StallTimeout, harness.ForAll(s.Put))
		return err
	})
	return func() error {
		close(stopped)
		return writer.Wait()
	}
}

func idleSecond(ctx context.Context, c *cluster.Cluster) (sample, error) {
	used, err := cpuTimeDuring(c.Nodes, func() error { return harness.Sleep(ctx, time.Second) })
	return sample{latency: math.NaN(), clientCPU: math.NaN(), totalCPU: harness.Milliseconds(used)}, err
}

// cpuTimeDuring returns the CPU time that some processes use while f runs.
func cpuTimeDuring(processes []*cluster.Process, f func() error) (time.Duration, error) {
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

func totalCPUTime(processes []*cluster.Process) (total time.Duration, err error) {
	for _, p := range processes {
		used, err := p.CPUTime()
		if err != nil {
			return 0, err
		}
		total += used
	}
	return total, nil
}
