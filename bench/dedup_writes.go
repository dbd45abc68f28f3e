package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
)

// compareWrites measures plain writes, which only kvonce deduplicates.
func (d dedupRun) compareWrites(ctx context.Context) error {
	results := slices.DeleteFunc(d.newResults(), func(r *dedupResult) bool { return !r.system.writes })
	err := d.alternate(ctx, results, func(r *dedupResult, _ *messages, s *servers) error {
		return d.measureWrites(ctx, r, s.cluster)
	})
	if err != nil {
		return err
	}
	fmt.Print("\nWrites, which only kvonce deduplicates, in its client registry:\n\n")
	return writeWrites(os.Stdout, results)
}

// measureWrites adds one round with shared clients, and one with separate clients.
func (d dedupRun) measureWrites(ctx context.Context, r *dedupResult, c *cluster) error {
	throughShared := func(ctx context.Context, l load) (outcome, error) { return l.run(ctx, c.put) }
	if err := r.measure(ctx, d.duration, throughShared); err != nil {
		return err
	}
	return c.withSeparateClients(ctx, func(stores []store) error {
		rate, err := rateOfSeparate(ctx, stores, d.duration, putThrough)
		if err != nil {
			return err
		}
		logf("  %.0f writes/s from %d separate clients", rate, len(stores))
		r.separate = append(r.separate, rate)
		return nil
	})
}

// writeWrites prints each median, and the first system's median relative to it.
func writeWrites(w io.Writer, results []*dedupResult) error {
	ours := results[0]
	table := fmt.Sprintf("| System | 1 in flight (writes/s) | kvonce / system "+
		"| 256 in flight on %d clients (writes/s) | kvonce / system "+
		"| %d separate clients (writes/s) | kvonce / system |\n", clients, separateClientCount)
	table += "|---|---|---|---|---|---|---|\n"
	for _, r := range results {
		table += fmt.Sprintf("| %s | %s | %s | %s |\n", r.name,
			compare(ours.single, r.single), compare(ours.busy, r.busy), compare(ours.separate, r.separate))
	}
	_, err := io.WriteString(w, table)
	return err
}
