package inbox

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
	"github.com/kvonce/kvonce/jepsen/bucket"
)

// shipper is a cluster whose throughput is compared. It is kept for all rounds, so that a backlog
// can build up.
type shipper struct {
	*cluster.Cluster
	name    string
	request harness.Request
	rate    table.Series // messages/s in each round
	rss     table.Series // of the largest node after each round, in MB
}

// measureShipping compares clusters without a backup, with one, and with one whose store hangs.
func (b *benchmark) measureShipping(ctx context.Context) (err error) {
	working, hanging := bucket.Start(), bucket.Start()
	defer working.Close()
	defer hanging.Close()
	off, on, hung := &shipper{name: "backup off"}, &shipper{name: "shipping on"}, &shipper{name: "store hung"}
	all := []*shipper{off, on, hung}
	defer func() {
		hanging.Set(bucket.None) // releases the requests that hang
		for _, s := range all {
			if s.Cluster != nil {
				err = errors.Join(err, s.Close())
			}
		}
	}()
	var errs [3]error
	off.Cluster, errs[0] = cluster.Start(ctx, b.clusterConfig())
	on.Cluster, _, errs[1] = b.startShipping(ctx, working, 1)
	hung.Cluster, _, errs[2] = b.startShipping(ctx, hanging, 2)
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	hanging.Set(bucket.Hung)
	if err := b.shipInTurns(ctx, all); err != nil {
		return err
	}
	if hanging.Affected() == 0 {
		return errors.New("the hung store received no request")
	}
	b.reportShipping(off, on, hung)
	return nil
}

func (b *benchmark) shipInTurns(ctx context.Context, all []*shipper) error {
	for _, s := range all {
		s.request = newMessages(s.Cluster)
	}
	for round := range b.rounds {
		for _, i := range command.Turns(round, len(all)) {
			s := all[i]
			if err := b.shippingTurn(ctx, s); err != nil {
				return s.WithLogs(fmt.Errorf("%s: %w", s.name, err))
			}
			log.Printf("shipping: round %d of %d: %s: %.0f messages/s, %.0f MB",
				round+1, b.rounds, s.name, s.rate[round], s.rss[round])
		}
	}
	return nil
}

func (b *benchmark) shippingTurn(ctx context.Context, s *shipper) error {
	done, err := send(ctx, harness.Load{Duration: b.duration}, s.request)
	if err != nil {
		return err
	}
	rss, err := perNode(s.Cluster, currentRSS)
	if err != nil {
		return err
	}
	s.rate, s.rss = append(s.rate, done.Rate()), append(s.rss, slices.Max(rss)/megabyte)
	return awaitIdle(ctx, s.Cluster)
}

// flatMemory is how much more than without a backup a node may use. It allows for the buffers of an
// upload and for the phase of the garbage collector.
const flatMemory = 1.25

func (b *benchmark) reportShipping(off *shipper, others ...*shipper) {
	b.report.add("Throughput, backup off (messages/s)", off.rate)
	for _, s := range others {
		ratios := s.rate.Over(off.rate)
		b.report.judge("Throughput, "+s.name+", relative to off", ratios, "at least 0.9", ratios.Median() >= 0.9)
	}
	b.report.add("RSS of the largest node after each round, backup off (MB)", off.rss)
	limit := flatMemory * slices.Max(off.rss)
	for _, s := range others {
		b.report.judge("RSS of the largest node after each round, "+s.name+" (MB)", s.rss,
			fmt.Sprintf("flat: at most %.0f, %v times the peak with the backup off", limit, flatMemory),
			slices.Max(s.rss) <= limit)
	}
}
