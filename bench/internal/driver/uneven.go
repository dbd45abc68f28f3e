package main

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/client"
)

// duringBatches calls f while c sends the job's batches.
func duringBatches(ctx context.Context, c *client.Client, job workload.Job, f func() error) (workload.Report, error) {
	var other errgroup.Group
	other.Go(f)
	job.Call = workload.Batch
	report, err := deliver(ctx, c, job)
	return report, errors.Join(err, other.Wait())
}

// failoverDuringBatches lets a second client hold a lock and write sequentially.
func failoverDuringBatches(ctx context.Context, c *client.Client, job workload.Job) (_ workload.Report, err error) {
	writer, err := client.Open(ctx, client.WithEndpoints(job.Endpoints...))
	if err != nil {
		return workload.Report{}, err
	}
	defer func() { err = errors.Join(err, writer.Close(ctx)) }()
	lock, err := writer.Lock(ctx, "lock", client.LockTTL(5*time.Second))
	if err != nil {
		return workload.Report{}, err
	}
	var puts workload.Report
	report, err := duringBatches(ctx, c, job, func() (err error) {
		puts, err = slowestPut(ctx, writer, job)
		return err
	})
	report.Slowest, report.Lost = puts.Slowest, lock.Context().Err() != nil
	return report, err
}

// leaseDuringBatches holds a lease whose renewals wait behind the same client's batches.
func leaseDuringBatches(ctx context.Context, c *client.Client, job workload.Job) (workload.Report, error) {
	consumer, lost := c.Consumer("leased", client.WithLease(2*time.Second), client.WithExtension()), false
	hold := func(ctx context.Context, _ *client.Work) ([]byte, error) {
		lost = harness.Sleep(ctx, job.Duration) != nil
		return nil, nil
	}
	report, err := duringBatches(ctx, c, job, func() error {
		if _, err := consumer.Handle(ctx, client.Message{Key: "long", Body: []byte("body")}, hold); !lost {
			return err
		}
		return nil
	})
	report.Lost = lost
	return report, err
}
