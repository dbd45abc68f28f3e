package inbox

import (
	"context"
	"log"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// measureFootprint reports memory and disk use directly after a full load, when caches are warm and
// the heap has not shrunk yet.
func (b *benchmark) measureFootprint(ctx context.Context, c *loadedCluster) error {
	log.Printf("footprint: processing messages for %v", b.duration)
	done, err := c.processNew(ctx, harness.Load{Duration: b.duration})
	if err != nil {
		return err
	}
	stored, err := c.stored(ctx)
	if err != nil {
		return err
	}
	b.report.add("Load before the footprint (messages/s)", table.Series{done.Rate()})
	b.report.add("Records stored", table.Series{float64(stored)})
	for _, row := range []struct {
		name    string
		measure gauge
		unit    float64
	}{
		{"Node RSS, current (MB)", currentRSS, megabyte},
		{"Node RSS, peak (MB)", peakRSS, megabyte},
		{"Disk, data directory (bytes/record)", dataDirBytes, float64(stored)},
		{"Disk, archive (bytes/record)", archiveBytes, float64(stored)},
	} {
		values, err := perNode(c.Cluster, row.measure)
		if err != nil {
			return err
		}
		b.report.add(row.name, values.Per(row.unit))
	}
	return nil
}
