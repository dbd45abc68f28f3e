package health

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// slowDiskTransferInterval is the minimum time between two transfers away from this node's slow
// disk. It matters if the work of leading is what makes each disk slow.
const slowDiskTransferInterval = 5 * time.Minute

// resignIfSlow transfers leadership to one of the candidates if the faster ones are a quorum.
// Otherwise commits would wait for a slow disk under any leader.
func (d *diskSurvey) resignIfSlow(ctx context.Context, candidates []*kvoncev1.Member, voters int) {
	faster := d.replica.SlowDisk().Faster
	candidates = slices.DeleteFunc(candidates, func(m *kvoncev1.Member) bool { return !slices.Contains(faster, m.GetId()) })
	if len(candidates) > voters/2 && time.Now().After(d.nextSlowTransfer) && d.resign(ctx, candidates, "the disk is slow") {
		d.nextSlowTransfer = time.Now().Add(slowDiskTransferInterval)
	}
}

func (m *DiskMonitor) slowDiskWarnings() []Warning {
	write := m.replica.SlowDisk().Write
	if write == 0 {
		return nil
	}
	return []Warning{{Name: "disk_slow", Message: fmt.Sprintf(
		"the data directory's disk takes %v per write; check it, or use a faster or dedicated disk", write.Round(time.Millisecond))}}
}
