package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync/atomic"

	"github.com/kvonce/kvonce/jepsen/bucket"
)

// shipper is a cluster whose throughput is compared. It is kept for all rounds, so that a backlog
// can build up.
type shipper struct {
	*cluster
	name string
	sent atomic.Int64
	rate series // messages/s in each round
	rss  series // of the largest node after each round, in MB
}

// measureShipping compares clusters without a backup, with one, and with one whose store hangs.
func (b *benchmark) measureShipping(ctx context.Context) (err error) {
	working, hanging := bucket.Start(), bucket.Start()
	defer working.Close()
	defer hanging.Close()
	off, on, hung := &shipper{name: "backup off"}, &shipper{name: "shipping on"}, &shipper{name: "store hung"}
	all := []*shipper{off, on, hung}
	defer func() {
		hanging.Set(bucket.None) // lets the nodes stop promptly
		for _, s := range all {
			if s.cluster != nil {
				err = errors.Join(err, s.close())
			}
		}
	}()
	var errs [3]error
	off.cluster, errs[0] = b.startEmpty(ctx, b.kvnode)
	on.cluster, _, errs[1] = b.startShipping(ctx, working)
	hung.cluster, _, errs[2] = b.startShipping(ctx, hanging)
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	hanging.Set(bucket.Hung)
	for round := range b.rounds {
		for i := range all {
			s := all[(round+i)%len(all)] // the order rotates, so that none always follows the same one
			if err := b.shippingTurn(ctx, s); err != nil {
				return fmt.Errorf("%s: %w%s", s.name, err, s.logTails())
			}
			log.Printf("shipping: round %d of %d: %s: %.0f messages/s, %.0f MB",
				round+1, b.rounds, s.name, s.rate[round], s.rss[round])
		}
	}
	if hanging.Affected() == 0 {
		return errors.New("the hung store received no request")
	}
	b.reportShipping(off, on, hung)
	return nil
}

func (b *benchmark) shippingTurn(ctx context.Context, s *shipper) error {
	done, err := load{duration: b.duration}.run(ctx, func(ctx context.Context, _ int64) error {
		_, err := message(s.sent.Add(1)).process(ctx, s.client)
		return err
	})
	if err != nil {
		return err
	}
	rss, err := s.perNode(currentRSS)
	if err != nil {
		return err
	}
	s.rate, s.rss = append(s.rate, done.Rate()), append(s.rss, slices.Max(rss)/megabyte)
	return s.awaitIdle(ctx)
}

// flatMemory is how much more than without a backup a node may use. It allows for the buffers of an
// upload and for the phase of the garbage collector.
const flatMemory = 1.25

func (b *benchmark) reportShipping(off *shipper, others ...*shipper) {
	b.report.add("Throughput, backup off (messages/s)", off.rate)
	for _, s := range others {
		var ratios series
		for round, rate := range s.rate {
			ratios = append(ratios, rate/off.rate[round])
		}
		b.report.judge("Throughput, "+s.name+", relative to off", ratios, "at least 0.9", ratios.median() >= 0.9)
	}
	b.report.add("RSS of the largest node after each round, backup off (MB)", off.rss)
	limit := flatMemory * slices.Max(off.rss)
	for _, s := range others {
		b.report.judge("RSS of the largest node after each round, "+s.name+" (MB)", s.rss,
			fmt.Sprintf("flat: at most %.0f, %v times the peak with the backup off", limit, flatMemory), slices.Max(s.rss) <= limit)
	}
}
