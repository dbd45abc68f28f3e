package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/client"
)

// consumeBacklog reads the whole topic in a new group. It measures from the first handler to the
// last verdict, which leaves out joining and leaving the group.
func consumeBacklog(ctx context.Context, c *client.Client, job workload.Job) (workload.Report, error) {
	kafka, err := kgo.NewClient(kvkafka.ClientOptions(kgo.SeedBrokers(job.Broker), kgo.ConsumerGroup(rand.Text()))...)
	if err != nil {
		return workload.Report{}, err
	}
	defer kafka.Close()
	source := kvkafka.NewSource(kvkafka.Config{
		Client: kafka, Topics: []string{workload.Topic}, DeadLetterTopic: workload.DeadLetterTopic,
		Key: func(r *kgo.Record) (string, error) { return deliveryOf(r.Value).Key(), nil },
	})
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	p := &progress{backlog: job.Backlog, stop: stop}
	consumer := c.Consumer(workload.Consumer, client.WithoutLease(), client.WithObserver(p.observe))
	if err := consumer.Run(ctx, source, p.handle, client.WithConcurrency(job.InFlight)); err != nil {
		return workload.Report{}, err
	}
	fmt.Fprintf(os.Stderr, "  Run had up to %d messages in flight\n", p.peak)
	return p.Report, p.err
}

func deliveryOf(body []byte) workload.Delivery {
	return workload.Delivery{N: int64(binary.BigEndian.Uint64(body))}
}

// progress counts handlers and verdicts, and stops Run at the end of the backlog.
type progress struct {
	backlog int64
	stop    func()

	mu sync.Mutex
	workload.Report
	start         time.Time
	handled, peak int64
	err           error
}

func (p *progress) handle(_ context.Context, w *client.Work) ([]byte, error) {
	w.Txn.Then(client.OpPut(deliveryOf(w.Message.Body).Account(), w.Message.Body))
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.handled++; p.handled == 1 {
		p.start = time.Now()
	}
	p.peak = max(p.peak, p.handled-p.Deliveries)
	return []byte("ok"), nil
}

func (p *progress) observe(d client.Decision) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d.Status == "processed" {
		p.Distinct++
	} else if d.Status != "duplicate" && p.err == nil {
		p.err = fmt.Errorf("message %s has the status %s", d.Key, d.Status)
	}
	if p.Deliveries++; p.Deliveries == p.backlog || p.err != nil {
		p.Elapsed = time.Since(p.start)
		p.stop()
	}
}
