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

// Pool runs workloads at the same time, each with workers of its own.
type Pool struct {
	Recorder *Recorder
	Seed     uint64
	// Workers is how many each workload has; every second one is pinned to one node.
	Workers int
	// Rate is how many operations a second all workers of a workload make together at most.
	Rate int
	// Patience is how long callers wait for a write before they call its outcome unknown; half a second when 0.
	Patience time.Duration
	// Open opens a client. Pinned, from 0, is the node that it must stay with; -1 for none.
	Open func(ctx context.Context, pinned int, options ...client.Option) (*client.Client, error)
	// Nodes is how many nodes there are.
	Nodes int

	workers []*Worker
	finals  []func(context.Context) error
}

// Run makes the traffic of the workloads until ctx ends, and returns when every worker has resolved its last call.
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
	w := &Worker{Process: fmt.Sprintf("%c%c", 'a'+i, 'a'+j), Client: c, Recorder: p.Recorder, patience: cmp.Or(p.Patience, callTimeout),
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

// Final makes the final reads, each until it succeeds or ctx ends; that is an error.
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
			_ = w.Client.Close(ctx) // what is unresolved was recorded as unknown
		})
	}
	wg.Wait()
	return nil
}
