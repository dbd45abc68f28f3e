package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// ledgerWriters lists the numbers of concurrent writers, which all debit one account.
var ledgerWriters = []int{1, 32, 320}

// ledgerOptions holds the flags of the ledger command.
type ledgerOptions struct {
	rounds   int
	duration time.Duration
	dirFlag
}

func parseLedger(args []string) (o ledgerOptions, err error) {
	fs := flag.NewFlagSet("bench ledger", flag.ExitOnError)
	fs.IntVar(&o.rounds, "rounds", 5, "number of rounds")
	fs.DurationVar(&o.duration, "duration", 2*time.Second, "duration of each load")
	o.defineDir(fs)
	_ = fs.Parse(args) // exits on an error
	return o, validateCommon(fs.Args(), o.rounds, o.duration)
}

// run compares the ways to write transfers with their entries, and prints a table.
func (o ledgerOptions) run(ctx context.Context, dir string, port int) error {
	if err := buildSystems(ctx, dir); err != nil {
		return err
	}
	table := "| Writers | Method | Transfers/s | `put_next` / this method |\n|---|---|---|---|\n"
	for _, writers := range ledgerWriters {
		rates, err := o.measureMethods(ctx, dir, port, writers)
		if err != nil {
			return err
		}
		for i, method := range ledgerMethods {
			table += fmt.Sprintf("| %d | %s | %s | %s |\n", writers, method.name, spreadOf(rates[i]), ratioOf(rates[0], rates[i]))
		}
	}
	_, err := io.WriteString(os.Stdout, table)
	return err
}

// measureMethods returns the rates by method and round. Each round starts with another method.
func (o ledgerOptions) measureMethods(ctx context.Context, dir string, port, writers int) ([][]float64, error) {
	rates := make([][]float64, len(ledgerMethods))
	for round := range o.rounds {
		logf("%d writers, round %d of %d", writers, round+1, o.rounds)
		for turn := range ledgerMethods {
			i := (round + turn) % len(ledgerMethods)
			method := ledgerMethods[i]
			binary, data := filepath.Join(dir, method.system.name), filepath.Join(dir, "data")
			err := withCluster(method.system, binary, data, port+1, func(c *cluster) error {
				rate, err := method.measure(ctx, c, load{inFlight: writers, duration: o.duration})
				rates[i] = append(rates[i], rate)
				return err
			})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", method.name, err)
			}
		}
	}
	return rates, nil
}

// measure returns the rate of transfers on a new cluster. It fails unless each has two entries.
func (m ledgerMethod) measure(ctx context.Context, c *cluster, l load) (rate float64, err error) {
	if err := prepareForLedger(ctx, c); err != nil {
		return 0, err
	}
	book, err := m.open(ctx, c)
	if err != nil {
		return 0, err
	}
	defer book.close()
	done, err := l.run(ctx, book.transfer)
	if err != nil {
		return 0, err
	}
	entries, err := book.countEntries(ctx)
	if transfers := int64(len(done.latencies)); entries != 2*transfers {
		err = errors.Join(err, fmt.Errorf("%d transfers have %d entries", transfers, entries))
	}
	return done.Rate(), err
}

func prepareForLedger(ctx context.Context, c *cluster) error {
	if err := c.waitReady(ctx); err != nil {
		return err
	}
	if _, isKvonce := c.clients[0].(kvonce); isKvonce {
		return c.awaitLevel(ctx, fsm.FeatureLevel)
	}
	return c.directToLeader(ctx, c.clients...)
}
