package inbox

import (
	"context"
	"errors"
	"fmt"
	"log"
	"path/filepath"
	"syscall"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// measureReplay turns the backup on in a loaded cluster. The store is a directory, because a
// base is too large for a bucket in memory.
func (b *benchmark) measureReplay(ctx context.Context, c *loadedCluster) error {
	s := backupStore{benchmark: b, location: filepath.Join(c.Dir, "backup")}
	log.Print("writing the first base")
	if err := restartWith(ctx, c.Cluster, "--backup-to="+s.location); err != nil {
		return err
	}
	// The first base must precede the messages, or a restore would not replay them all.
	if _, err := s.awaitIndex(ctx, c.Cluster, 1); err != nil {
		return err
	}
	return s.replay(ctx, c)
}

// catchUp sends one more message, and returns its index once the store has it.
func (s backupStore) catchUp(ctx context.Context, c *loadedCluster) (uint64, backupListing, error) {
	receipt, err := c.processNext(ctx)
	if err != nil {
		return 0, backupListing{}, err
	}
	l, err := s.awaitIndex(ctx, c.Cluster, receipt.Txn.Index)
	return receipt.Txn.Index, l, err
}

// replay restores the points before and after a full load. Replay takes the difference.
func (s backupStore) replay(ctx context.Context, c *loadedCluster) error {
	first, _, err := s.catchUp(ctx, c)
	if err != nil {
		return err
	}
	log.Printf("replay: writing %d messages at full load", s.logRecords)
	written, err := c.sendNew(ctx, harness.Load{Duration: s.timeout, Limit: s.logRecords})
	if err != nil {
		return err
	}
	last, l, err := s.catchUp(ctx, c)
	if err = errors.Join(err, stopNodes(c.Cluster, syscall.SIGTERM)); err != nil {
		return err
	}
	if base := l.Bases[len(l.Bases)-1].Index; base > first {
		return fmt.Errorf("a base was taken at entry %d, so a restore would not replay the whole log", base)
	}
	var points [2]restoredPoint
	for i, index := range []uint64{first, last} {
		log.Printf("replay: restoring entry %d", index)
		if points[i], err = s.restore(ctx, fmt.Sprint("--to-index=", index)); err != nil {
			return err
		}
	}
	s.reportReplay(written, points[0], points[1])
	return nil
}

func (b *benchmark) reportReplay(written harness.Outcome, before, after restoredPoint) {
	b.report.add("Log written at full load (messages/s)", table.Series{written.Rate()})
	b.report.add("Restore without that log (s)", table.Series{before.elapsed.Seconds()})
	b.report.add("Restore with that log (s)", table.Series{after.elapsed.Seconds()})
	const name, target = "Replay speed, relative to the write speed", "at least 2"
	if replay := after.elapsed - before.elapsed; replay > 0 {
		speedup := written.Elapsed.Seconds() / replay.Seconds()
		b.report.judge(name, table.Series{speedup}, target, speedup >= 2)
	} else {
		b.report.addText(name, "too short to measure")
	}
	b.report.judge(fmt.Sprintf("Restore of %d records and %d from the log, peak RSS (MB)", b.records, b.logRecords),
		table.Series{after.peakRSS / megabyte}, "under 500", after.peakRSS < 500*megabyte)
}
