package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Pool runs workloads concurrently, each with its own workers.
type Pool struct {
	Recorder *Recorder
	Seed     uint64
	// Workers is the number of workers per workload. Every second worker is pinned to one node.
	Workers int
	// Rate is the maximum number of operations per second for each workload, across all its
	// workers.
	Rate int
	// WriteTimeout is how long a caller waits for a write before it treats the outcome as unknown.
	// The default is 500 ms.
	WriteTimeout time.Duration
	// Open opens a client. The pinned argument is the index of the only node that the client may
	// use, or -1 for all nodes.
	Open func(ctx context.Context, pinned int, options ...client.Option) (*client.Client, error)
	// Nodes is the number of nodes.
	Nodes int

	workers []*Worker
	finals  []func(context.Context) error
}

// Run runs the workloads until ctx is done, and returns once every worker has finished its last
// call.
func (p *Pool) Run(ctx context.Context, workloads ...Workload) error {
	var wg sync.WaitGroup
	for i, l := range workloads {
		for j := range p.Workers {
			w, err := p.worker(ctx, i, j, l)
			if err != nil {
				return errors.Join(err, p.Close())
			}
			wg.Go(func() { p.loop(ctx, w, l) })
			if j == 0 {
				p.finals = append(p.finals, func(ctx context.Context) error { w.final = true; return l.Final(ctx, w) })
			}
		}
	}
	wg.Wait()
	return nil
}

func (p *Pool) worker(ctx context.Context, i, j int, l Workload) (*Worker, error) {
	pinned := -1
	if j%2 == 1 {
		pinned = (j / 2) % p.Nodes
	}
	c, err := p.Open(ctx, pinned, append([]client.Option{client.WithName(l.Name)}, l.Options...)...)
	if err != nil {
		return nil, err
	}
	w := &Worker{Process: fmt.Sprintf("%c%c", 'a'+i, 'a'+j), Client: c, Recorder: p.Recorder, writeTimeout: cmp.Or(p.WriteTimeout, callTimeout),
		Random: rand.New(rand.NewPCG(p.Seed, uint64(i*100+j)))}
	p.workers = append(p.workers, w)
	return w, nil
}

func (p *Pool) loop(ctx context.Context, w *Worker, l Workload) {
	pause := time.NewTicker(time.Second * time.Duration(p.Workers) / time.Duration(p.Rate))
	defer pause.Stop()
	for ctx.Err() == nil {
		l.Step(ctx, w)
		select {
		case <-pause.C:
		case <-ctx.Done():
		}
	}
}

// Final performs the final reads, retrying each until it succeeds. It returns an error if ctx is
// done first.
func (p *Pool) Final(ctx context.Context) error {
	for _, f := range p.finals {
		for err := f(ctx); err != nil; err = f(ctx) {
			if ctx.Err() != nil {
				return fmt.Errorf("final reads: %w", err)
			}
		}
	}
	return nil
}

// Close closes the clients.
func (p *Pool) Close() error {
	var wg sync.WaitGroup
	for _, w := range p.workers {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			_ = w.Client.Close(ctx) // unresolved writes were recorded as unknown
		})
	}
	wg.Wait()
	return nil
}
