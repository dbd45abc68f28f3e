// Package ledger is the command that compares ways to write transfers with entries in commit order.
package ledger

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// Run runs the command with the given arguments.
func Run(ctx context.Context, args []string) error {
	b, err := parse(args)
	if err != nil {
		return err
	}
	return b.Use(ctx, b.run)
}

// writerCounts lists the numbers of concurrent writers, which all debit one account.
var writerCounts = []int{1, 32, 320}

// benchmark is one run of the command.
type benchmark struct {
	command.Workspace
	rounds   int
	duration time.Duration
}

func parse(args []string) (*benchmark, error) {
	b := &benchmark{}
	flags := b.NewFlags("ledger")
	flags.IntVar(&b.rounds, "rounds", 5, "number of rounds")
	flags.DurationVar(&b.duration, "duration", 2*time.Second, "duration of each load")
	_ = flags.Parse(args) // exits on an error
	return b, command.Validate(flags.Args(), b.rounds, b.duration)
}

func (b *benchmark) run(ctx context.Context) error {
	if err := b.Build(ctx, program.Kvnode, program.Etcd); err != nil {
		return err
	}
	t := table.New("Writers", "Method", "Transfers/s", "`put_next` / this method")
	failures := command.MeasureEach(ctx, writerCounts, func(writers int) error {
		rates, err := b.measureMethods(ctx, writers)
		if err != nil {
			return fmt.Errorf("%d writers: %w", writers, err)
		}
		for i, m := range methods {
			t.Add(strconv.Itoa(writers), m.name, rates[i].String(), table.RatioOfMedians(rates[0], rates[i]))
		}
		return nil
	})
	t.Print("Transfers from one account:")
	return failures
}

// measureMethods returns the rates of the methods, in their order.
func (b *benchmark) measureMethods(ctx context.Context, writers int) ([]table.Series, error) {
	rates := make([]table.Series, len(methods))
	load := harness.Load{InFlight: writers, Duration: b.duration}
	for round := range b.rounds {
		log.Printf("%d writers, round %d of %d", writers, round+1, b.rounds)
		for _, i := range command.Turns(round, len(methods)) {
			m := methods[i]
			err := cluster.With(ctx, b.ClusterOf(m.system), func(c *cluster.Cluster) error {
				rate, err := m.measure(ctx, c, load)
				rates[i] = append(rates[i], rate)
				return err
			})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", m.name, err)
			}
		}
	}
	return rates, nil
}

// measure returns the rate of transfers on a new cluster. It fails unless each has two entries.
func (m method) measure(ctx context.Context, c *cluster.Cluster, l harness.Load) (rate float64, err error) {
	if err := c.ConnectToLeader(ctx); err != nil {
		return 0, err
	}
	book, err := m.open(ctx, c)
	if err != nil {
		return 0, err
	}
	defer book.close()
	done, err := l.RunRetrying(ctx, book.transfer)
	if err != nil {
		return 0, err
	}
	entries, err := book.countEntries(ctx)
	if entries != 2*done.Requests {
		err = errors.Join(err, fmt.Errorf("%d transfers have %d entries", done.Requests, entries))
	}
	return done.Rate(), err
}
