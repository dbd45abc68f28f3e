// Command driver is the client process of the regression benchmark, which builds it against
// each version. It reads a [workload.Job] from standard input, and prints a [workload.Report] in
// JSON.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"runtime/pprof"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/client"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	var job workload.Job
	if err := json.NewDecoder(os.Stdin).Decode(&job); err != nil {
		return err
	}
	if job.Profile != "" {
		f, err := os.Create(job.Profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	endpoints := client.WithEndpoints
	if job.Pinned {
		endpoints = client.WithPinnedEndpoints
	}
	c, err := client.Open(ctx, endpoints(job.Endpoints...))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	if _, err := c.Inbox().Stats(ctx); err != nil { // connects before the clock starts
		return err
	}
	load := deliver
	switch job.Call {
	case workload.Run:
		load = consumeBacklog
	case workload.Put:
		load = put
	case workload.Failover:
		load = slowestPut
	}
	report, err := load(ctx, c, job)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(report)
}

func deliver(ctx context.Context, c *client.Client, job workload.Job) (workload.Report, error) {
	inbox := workload.NewInbox(c)
	if job.Call == workload.HandleLeased {
		inbox = workload.NewLeasedInbox(c)
	}
	send, size := workload.Singly(inbox.Process), 1
	if job.Call == workload.Batch {
		send, size = inbox.ProcessBatch, job.InFlight/job.Requests
	}
	var distinct atomic.Int64
	load := harness.Load{InFlight: job.InFlight / size, Duration: job.Duration}
	done, err := load.RunTimed(ctx, func(int) harness.Request {
		stream := workload.Stream{Distinct: &distinct}
		return func(ctx context.Context, _ int64) error { return send.Deliver(ctx, stream.Next(size)...) }
	})
	return workload.Report{Deliveries: done.Requests * int64(size), Distinct: distinct.Load(), Elapsed: done.Elapsed,
		P99: done.Latencies.Percentile(0.99)}, err
}

func put(ctx context.Context, c *client.Client, job workload.Job) (workload.Report, error) {
	load := harness.Load{InFlight: job.InFlight, Duration: job.Duration}
	done, err := load.RunTimed(ctx, func(int) harness.Request {
		return func(ctx context.Context, i int64) error {
			d := workload.Delivery{N: i + 1}
			_, err := c.Put(ctx, d.Account(), d.Content())
			return err
		}
	})
	return workload.Report{Deliveries: done.Requests, Distinct: done.Requests, Elapsed: done.Elapsed,
		P99: done.Latencies.Percentile(0.99)}, err
}

func slowestPut(ctx context.Context, c *client.Client, job workload.Job) (r workload.Report, err error) {
	for began := time.Now(); err == nil && r.Elapsed < job.Duration; r.Elapsed = time.Since(began) {
		sent := time.Now()
		_, err = c.Put(ctx, "failover", nil)
		r.Deliveries, r.Slowest = r.Deliveries+1, max(r.Slowest, time.Since(sent))
	}
	return r, err
}
