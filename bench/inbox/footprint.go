package main

import (
	"context"
	"log"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// measureFootprint reports memory and disk use directly after a full load, when caches are warm and
// the heap has not shrunk yet.
func (b *benchmark) measureFootprint(ctx context.Context, c *loadedCluster) error {
	log.Printf("footprint: processing messages for %v", b.duration)
	done, err := c.processNew(ctx, load{duration: b.duration})
	if err != nil {
		return err
	}
	stored, err := c.stored(ctx)
	if err != nil {
		return err
	}
	b.report.add("Load before the footprint (messages/s)", single(done.Rate()))
	b.report.add("Records stored", single(float64(stored)))
	for _, row := range []struct {
		name    string
		measure func(*localcluster.Node) (float64, error)
		unit    float64
	}{
		{"Node RSS, current (MB)", currentRSS, megabyte},
		{"Node RSS, peak (MB)", peakRSS, megabyte},
		{"Disk, data directory (bytes/record)", dataDirBytes, float64(stored)},
		{"Disk, archive (bytes/record)", archiveBytes, float64(stored)},
	} {
		values, err := c.perNode(row.measure)
		if err != nil {
			return err
		}
		b.report.add(row.name, values.per(row.unit))
	}
	return nil
}
