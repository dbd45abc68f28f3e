package transfer

import (
	"context"
	"iter"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

const maxBatchBytes = 256 << 10

type sender func(context.Context, []Item) ([]Decision, error)

// pipeline sends items in concurrent batches, and reports the batches in the order of the input.
type pipeline struct {
	send     sender
	done     func([]Item, []Decision)
	limit    int
	overhead int // the bytes that a request adds to each item
	inFlight []*batch
}

type batch struct {
	items     []Item
	decisions []Decision
	err       chan error
}

func (p *pipeline) run(ctx context.Context, items iter.Seq2[Item, error]) error {
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		for _, b := range p.inFlight {
			<-b.err
		}
	}()
	var next []Item
	bytes := 0
	for item, err := range items {
		if err != nil {
			return err
		}
		size := item.size() + p.overhead
		if n := len(next); n > 0 && (n == inboxlimits.BatchMessages || bytes+size > maxBatchBytes || item.Type != next[0].Type) {
			if err := p.start(ctx, next); err != nil {
				return err
			}
			next, bytes = make([]Item, 0, n), 0
		}
		next, bytes = append(next, item), bytes+size
	}
	if err := p.start(ctx, next); err != nil {
		return err
	}
	return p.drainTo(0)
}

func (p *pipeline) start(ctx context.Context, items []Item) error {
	if len(items) == 0 {
		return nil
	}
	others := p.limit - 1
	if len(p.inFlight) > 0 && p.inFlight[0].items[0].Type != items[0].Type {
		others = 0 // A dead letter must not overtake its message.
	}
	if err := p.drainTo(others); err != nil {
		return err
	}
	b := &batch{items: items, err: make(chan error, 1)}
	p.inFlight = append(p.inFlight, b)
	go func() {
		var err error
		b.decisions, err = p.send(ctx, items)
		b.err <- err
	}()
	return nil
}

// drainTo waits until at most n batches are in flight.
func (p *pipeline) drainTo(n int) error {
	for len(p.inFlight) > n {
		b := p.inFlight[0]
		p.inFlight = p.inFlight[1:]
		if err := <-b.err; err != nil {
			return err
		}
		p.done(b.items, b.decisions)
	}
	return nil
}
